// An OpenID Connect provider (oidc-provider) on the loopback interface. Its argument is a JSON object;
// see harness/identity_provider.py. It accepts any login, written as SUBJECT[:NAME[:AGE]].
"use strict";
const crypto = require("node:crypto");
const fs = require("node:fs");
const http = require("node:http");
const https = require("node:https");
const { text } = require("node:stream/consumers");
const { default: Provider } = require("oidc-provider");

const LOGIN_PAGE = `<!doctype html><html lang="en"><title>Provider</title>
<form method="post"><label>Account <input name="login"></label><button>Continue</button></form>`;
const HOUR = 3600;

function newKey(algorithm) {
  const { privateKey } = {
    RS256: () => crypto.generateKeyPairSync("rsa", { modulusLength: 2048 }),
    ES256: () => crypto.generateKeyPairSync("ec", { namedCurve: "P-256" }),
    EdDSA: () => crypto.generateKeyPairSync("ed25519"),
  }[algorithm]();
  return { ...privateKey.export({ format: "jwk" }), kid: crypto.randomUUID() };
}

function main({ issuer, port, clients, algorithm, token_seconds, name_in_token, certificate, key }) {
  const names = new Map();
  const provider = new Provider(issuer, {
    clients: clients.map(client => ({ ...client, id_token_signed_response_alg: algorithm })),
    jwks: { keys: [newKey(algorithm)] },
    cookies: { keys: [crypto.randomUUID()] },
    claims: { profile: ["preferred_username"] },
    conformIdTokenClaims: !name_in_token,
    pkce: { required: () => true },
    // The built-in pages load a font from the internet.
    features: { devInteractions: { enabled: false } },
    renderError: (context, error) => { context.body = JSON.stringify(error); },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, preferred_username: names.get(sub) }) }),
    ttl: { IdToken: token_seconds, AccessToken: HOUR, Grant: HOUR, Interaction: HOUR, Session: HOUR },
  });

  async function interact(request, response) {
    if (request.method !== "POST") return response.setHeader("content-type", "text/html").end(LOGIN_PAGE);
    const [accountId, name, age = 0] = String(new URLSearchParams(await text(request)).get("login")).split(":");
    names.set(accountId, name ?? accountId);
    const { params } = await provider.interactionDetails(request, response);
    const grant = new provider.Grant({ accountId, clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    const ts = Math.floor(Date.now() / 1000) - Number(age);
    const result = { login: { accountId, ts }, consent: { grantId: await grant.save() } };
    return provider.interactionFinished(request, response, result);
  }

  const callback = provider.callback();
  const handle = (request, response) => {
    console.log(request.url.split("?")[0]);
    return (request.url.startsWith("/interaction/") ? interact : callback)(request, response);
  };
  const server = certificate
    ? https.createServer({ cert: fs.readFileSync(certificate), key: fs.readFileSync(key) }, handle)
    : http.createServer(handle);
  server.listen(port, "127.0.0.1", () => console.log("listening"));
}

main(JSON.parse(process.argv[2]));
