// A CryptPad plugin that requires the cluster's login for documents, accounts and uploads.
// --require-login cannot do this: the sandbox origin must load the program's files without a login.

const jwt = require("jsonwebtoken");
const { Server: WebSocketServer } = require("ws");

const { COOKIE_SECRET, MAIN_URL, OIDC_CLIENT_ID, OIDC_CLIENT_SECRET, OIDC_ISSUER, OIDC_REDIRECT_URI } = process.env;
const MAIN = new URL(MAIN_URL);
const ATTEMPT_S = 900;
const SESSION_S = 24 * 3600;
/** A page renews an older session, so that it does not end during the work on a document. */
const RENEWAL_S = SESSION_S / 2;
const ISSUER_MS = 20_000;
const REDIRECT_PAGE = '<!doctype html><title>CryptPad</title><script src="/login-redirect.js"></script>';

/** @import { Express, Request, Response } from "express" */

/** @param {Response} response @param {string} name @param {object} claims @param {number} seconds */
function setCookie(response, name, claims, seconds) {
  const value = jwt.sign(claims, COOKIE_SECRET, { audience: name, expiresIn: seconds });
  response.cookie(`__Host-${name}`, value, { secure: true, httpOnly: true, sameSite: "lax" });
}

/** The claims, if the cookie is valid. @param {Request} request @param {string} name @param {number} maxAge */
function readCookie(request, name, maxAge) {
  const cookie = request.headers.cookie?.split(/; */).find((text) => text.startsWith(`__Host-${name}=`));
  try {
    return jwt.verify(cookie?.split("=")[1], COOKIE_SECRET, { algorithms: ["HS256"], audience: name, maxAge });
  } catch {
    return undefined;
  }
}

/** @param {Request} request */
function isMember(request, maxAge = SESSION_S) {
  // Browsers also send the cookie for pages of the cluster's other sites.
  return (request.headers.origin ?? MAIN.origin) === MAIN.origin && Boolean(readCookie(request, "member", maxAge));
}

let client;

async function openIdClient() {
  const { custom, Issuer } = require("openid-client");
  custom.setHttpOptionsDefaults({ timeout: ISSUER_MS });
  const credentials = { client_id: OIDC_CLIENT_ID, client_secret: OIDC_CLIENT_SECRET };
  client ??= new (await Issuer.discover(OIDC_ISSUER)).Client(credentials);
  return client;
}

/** @param {Response} response */
async function beginLogin(response) {
  const { generators } = require("openid-client");
  const [state, verifier] = [generators.state(), generators.codeVerifier()];
  const challenge = { code_challenge: generators.codeChallenge(verifier), code_challenge_method: "S256" };
  setCookie(response, "attempt", { state, verifier }, ATTEMPT_S);
  response.redirect((await openIdClient()).authorizationUrl({ redirect_uri: OIDC_REDIRECT_URI, state, ...challenge }));
}

/** @param {Request} request @param {Response} response */
async function finishLogin(request, response) {
  const attempt = readCookie(request, "attempt", ATTEMPT_S);
  if (!attempt) throw new Error("the attempt has expired");
  const checks = { response_type: "code", state: attempt.state, code_verifier: attempt.verifier };
  const { code, state, iss } = request.query;
  const tokens = await (await openIdClient()).callback(OIDC_REDIRECT_URI, { code, state, iss }, checks);
  setCookie(response, "member", { sub: tokens.claims().sub }, SESSION_S);
  response.send(REDIRECT_PAGE);
}

/** @param {Response} response */
const reportFailure = (response) => (error) => {
  console.error("login failed:", JSON.stringify(error.message));
  response.status(403).type("text").send("The login failed. Open the link again.\nÉchec de la connexion. Rouvrez le lien.");
};

/** @param {unknown} _environment @param {Express} app */
function addHttpEndpoints(_environment, app) {
  const requireMember = (request, response, next) => (isMember(request) ? next() : response.sendStatus(401));
  app.get("/oauth2/start", (_request, response) => beginLogin(response).catch(reportFailure(response)));
  app.get("/oauth2/callback", (request, response) => finishLogin(request, response).catch(reportFailure(response)));
  app.use(["/block", "/datastore"], requireMember);
  app.use((request, response, next) => {
    if (!["GET", "HEAD"].includes(request.method)) return requireMember(request, response, next);
    const isPage = request.hostname === MAIN.hostname && request.headers.accept?.startsWith("text/html");
    if (!isPage || request.get("Sec-Fetch-Dest") === "iframe" || isMember(request, RENEWAL_S)) return next();
    response.status(401).set("Cache-Control", "no-store").send(REDIRECT_PAGE);
  });
}

// Every WebSocket ends at this server, whatever its site and path.
WebSocketServer.prototype.shouldHandle = (request) => isMember(request);

module.exports = { name: "LOGIN", modules: { addHttpEndpoints } };
