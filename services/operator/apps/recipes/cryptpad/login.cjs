// A reverse proxy that requires the cluster's login for documents, accounts and uploads.
// --require-login cannot do this: the sandbox origin must load the program's files without a login.
// Nor can a plugin: CryptPad routes accounts and uploads before it calls its plugins.

const { createPublicKey, hash, randomBytes } = require("node:crypto");
const { globalAgent } = require("node:http");
const express = require("express");
const { createProxyServer } = require("httpxy");
const jwt = require("jsonwebtoken");
const { public: CRYPTPAD } = require("./infra.js");

const { COOKIE_SECRET, MAIN_URL } = process.env;
const { OIDC_CLIENT_ID, OIDC_CLIENT_SECRET, OIDC_DISCOVERY_URL, OIDC_ISSUER, OIDC_REDIRECT_URI } = process.env;
const CLIENT = { client_id: OIDC_CLIENT_ID, redirect_uri: OIDC_REDIRECT_URI };
const MAIN = new URL(MAIN_URL);
const PORT = 3000;
/** Even GET needs a login here. CryptPad accepts an upload with any method, and ignores case. */
const PRIVATE_PATHS = /^\/(api\/auth|block|datastore|upload-blob)(\/|$)/i;
const ATTEMPT_S = 900;
const SESSION_S = 24 * 3600;
/** A page renews an older session, so that it does not end during the work on a document. */
const RENEWAL_S = SESSION_S / 2;
const ISSUER_MS = 20_000;
const REDIRECT_PAGE = '<!doctype html><title>CryptPad</title><script src="/login-redirect.js"></script>';

/** @import { NextFunction, Request, Response } from "express" */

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

/** Fetches JSON from the cluster's login provider. @param {string} url @param {RequestInit} [options] */
async function askIssuer(url, options) {
  const response = await fetch(url, { ...options, redirect: "error", signal: AbortSignal.timeout(ISSUER_MS) });
  if (!response.ok) throw new Error(`${url} returned ${response.status}`);
  return response.json();
}

/** @param {Response} response */
async function beginLogin(response) {
  const [state, verifier] = [randomBytes(32).toString("base64url"), randomBytes(32).toString("base64url")];
  const challenge = { code_challenge: hash("sha256", verifier, "base64url"), code_challenge_method: "S256" };
  const query = new URLSearchParams({ ...CLIENT, ...challenge, response_type: "code", scope: "openid", state });
  const endpoints = await askIssuer(OIDC_DISCOVERY_URL);
  setCookie(response, "attempt", { state, verifier }, ATTEMPT_S);
  response.redirect(`${endpoints.authorization_endpoint}?${query}`);
}

/** The verified claims of the code's ID token. @param {string} code @param {string} verifier */
async function redeemCode(code, verifier) {
  const endpoints = await askIssuer(OIDC_DISCOVERY_URL);
  const proofs = { code, code_verifier: verifier, client_secret: OIDC_CLIENT_SECRET };
  const body = new URLSearchParams({ ...CLIENT, ...proofs, grant_type: "authorization_code" });
  const { id_token: token } = await askIssuer(endpoints.token_endpoint, { method: "POST", body });
  const { keys } = await askIssuer(endpoints.jwks_uri);
  const { kid } = jwt.decode(token, { complete: true }).header;
  const key = createPublicKey({ format: "jwk", key: keys.find((candidate) => candidate.kid === kid) });
  return jwt.verify(token, key, { algorithms: ["RS256"], issuer: OIDC_ISSUER, audience: OIDC_CLIENT_ID });
}

/** @param {Request} request @param {Response} response */
async function finishLogin(request, response) {
  const attempt = readCookie(request, "attempt", ATTEMPT_S);
  if (!attempt) throw new Error("the attempt has expired");
  const { code, state, iss } = request.query;
  if (state !== attempt.state || iss !== OIDC_ISSUER) throw new Error("wrong state or issuer");
  if (typeof code !== "string") throw new Error("no authorization code");
  const { sub } = await redeemCode(code, attempt.verifier);
  setCookie(response, "member", { sub }, SESSION_S);
  response.set("Cache-Control", "no-store").send(REDIRECT_PAGE);
}

/** @param {Response} response */
const reportFailure = (response) => (error) => {
  console.error("login failed:", JSON.stringify(error.message));
  response.status(403).type("text").send("The login failed. Open the link again.\nÉchec de la connexion. Rouvrez le lien.");
};

/** @param {Request} request */
function isPublic({ method, path, url }) {
  // CryptPad passes requests between its processes, so it could resolve /blob/../block to /block.
  const isNormalized = url.startsWith("/") && URL.parse(url, MAIN)?.pathname === path;
  return ["GET", "HEAD"].includes(method) && isNormalized && !PRIVATE_PATHS.test(path);
}

/** @param {Request} request @param {Response} response @param {NextFunction} next */
function requireLogin(request, response, next) {
  if (!isPublic(request)) return isMember(request) ? next() : response.sendStatus(401);
  const isPage = request.hostname === MAIN.hostname && request.headers.accept?.startsWith("text/html");
  if (!isPage || request.get("Sec-Fetch-Dest") === "iframe" || isMember(request, RENEWAL_S)) return next();
  response.status(401).set("Cache-Control", "no-store").send(REDIRECT_PAGE);
}

const proxy = createProxyServer({ target: `http://${CRYPTPAD.httpHost}:${CRYPTPAD.httpPort}`, agent: globalAgent });

express()
  .disable("x-powered-by")
  .get("/oauth2/start", (_request, response) => beginLogin(response).catch(reportFailure(response)))
  .get("/oauth2/callback", (request, response) => finishLogin(request, response).catch(reportFailure(response)))
  .use(requireLogin, (request, response) => proxy.web(request, response).catch(() => response.destroy()))
  .listen(PORT)
  .on("upgrade", (request, socket, head) => {
    socket.on("error", () => socket.destroy());
    if (isMember(request)) proxy.ws(request, socket, {}, head).catch(() => socket.destroy());
    else socket.end("HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n", () => socket.destroy());
  });
