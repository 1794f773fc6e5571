// Requests to the service `accounts` (docs/internals/logins.md), passkeys, and the visit to the OpenID
// Connect provider.

import {ALGORITHMS, base64url as encode, registrationOf} from "./attestation.js";
import {checkSession, hex, hmac, logIn, session, tabStorage} from "./session.js";
import {currentParameters, translator} from "./ui.js";

const t = await translator("login");
/** Less than the lifetime of a ticket of `accounts`. */
const CONFIRMATION_MS = 8 * 60_000;

/** @param {string} action @param {unknown} [body] @returns {Promise<any>} */
export async function post(action, body = {}) {
  const headers = {"content-type": "application/json"};
  const response = await fetch(`/login/${action}`, {method: "POST", headers, body: JSON.stringify(body)});
  const reply = await response.json().catch(() => ({error: `${response.status} ${response.statusText}`}));
  if (!response.ok) throw Object.assign(new Error(reply.error), {coded: reply.coded, isDenied: response.status === 403});
  return reply;
}

/** Whether the node has refused the credentials in a request. @param {unknown} error */
export const isDenied = error => error instanceof Error && "isDenied" in error && error.isDenied;

/** A request about the user's own account. @param {string} action @param {unknown} [body] */
export async function postSigned(action, body = {}) {
  const request = JSON.stringify(body), signature = hex(await hmac(session.commandKey, `${action} ${request}`));
  return post(action, {access_key: session.accessKey, signature, request}).catch(async error => {
    if (isDenied(error)) await checkSession();
    throw error;
  });
}

/** Logs in with the session that `action` returns. @param {string} action @param {unknown} body */
export async function startSession(action, body) {
  const {access_key, secret_key, expires_ms} = await post(action, body);
  await logIn(access_key, secret_key, {stay: true, expiresMs: expires_ms});
}

/** Lets this session change the login methods for some minutes. @param {unknown} proof */
export async function confirm(proof) {
  const {confirmation} = await postSigned("confirm", proof);
  tabStorage.put("confirmation", {confirmation, accessKey: session.accessKey, endMs: Date.now() + CONFIRMATION_MS});
}

export function isConfirmed() {
  const stored = tabStorage.get("confirmation");
  return stored?.accessKey === session.accessKey && Date.now() < stored.endMs;
}

/** A request that needs a confirmation. @param {string} action @param {object} body */
export async function postConfirmed(action, body) {
  try {
    return await postSigned(action, {confirmation: tabStorage.get("confirmation")?.confirmation ?? "", ...body});
  } catch (error) {
    if (isDenied(error)) tabStorage.take("confirmation");
    throw error;
  }
}

/** @param {{add: unknown} | {remove: unknown}} change */
export async function changeMethod(change) {
  await postConfirmed("change", change);
}

/** Leaves for `views/transfer.js` at another address of the console. @param {string} user @param {string} origin */
export async function startTransfer(user, origin) {
  const {token} = await postConfirmed("start-transfer", {origin});
  location.assign(`${origin}/#${new URLSearchParams({view: "transfer", user, token})}`);
}

/**
 * The name of the OpenID Connect provider, and the address of the console that all nodes share.
 * @returns {Promise<{provider: string | null, public_url: string | null, sends_mail: boolean}>}
 */
export const loginOptions = async () => (await fetch("/login/options")).json();

/** @typedef {"login" | "invitation" | "confirm" | "link"} Purpose */

/** Leaves the console. The provider sends the user back to `views/callback.js`. @param {Purpose} purpose */
export async function visitProvider(purpose) {
  const {url, ticket, state} = await post("provider", {fresh: purpose === "confirm"});
  tabStorage.put("flow", {purpose, ticket, state, back: currentParameters()});
  location.assign(url);
}

/** Browsers refuse passkeys at an IP address. */
export const hasPasskeys = () => "PublicKeyCredential" in window && !/^[\d.]+$|^\[/.test(location.hostname);

/** @param {string} text */
const decode = text => Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), char => char.charCodeAt(0));

/** @param {(challenge: BufferSource) => Promise<Credential | null>} ask */
async function askAuthenticator(ask) {
  const {challenge} = await post("challenge");
  try {
    const credential = await ask(decode(challenge));
    if (!credential) throw new DOMException("", "NotAllowedError");
    return /** @type {PublicKeyCredential} */ (credential);
  } catch (error) {
    // The errors of a password manager need not be DOMExceptions.
    const {name} = Object(error);
    if (name === "InvalidStateError") throw new Error(t("This device already has a passkey for your account."));
    if (name === "NotAllowedError") throw new Error(t("The browser has not provided a passkey. Passkeys need a trusted certificate, and a PIN or a fingerprint."));
    throw error;
  }
}

/** Creates a passkey, as a new login method. @param {string} user @param {string} [name] @param {string[]} [existing] Their ids. */
export async function createPasskey(user, name = "", existing = []) {
  const credential = await askAuthenticator(challenge => navigator.credentials.create({publicKey: {
    challenge, rp: {id: location.hostname, name: "Trousseau"}, user: {id: new TextEncoder().encode(user), name: user, displayName: user},
    pubKeyCredParams: ALGORITHMS.map(alg => ({type: "public-key", alg})),
    authenticatorSelection: {residentKey: "required", requireResidentKey: true, userVerification: "required"},
    excludeCredentials: existing.map(id => ({type: "public-key", id: decode(id)})),
  }}));
  const response = /** @type {AuthenticatorAttestationResponse} */ (credential.response);
  return {method: "passkey", name, registration: await registrationOf(response)};
}

/** Lets the user choose a passkey, and returns its proof. */
export async function passkeyProof() {
  const credential = await askAuthenticator(challenge => navigator.credentials.get({publicKey: {
    challenge, rpId: location.hostname, userVerification: "required",
  }}));
  const response = /** @type {AuthenticatorAssertionResponse} */ (credential.response);
  return {
    method: "passkey", id: encode(credential.rawId), user_handle: encode(response.userHandle), client_data: encode(response.clientDataJSON),
    authenticator_data: encode(response.authenticatorData), signature: encode(response.signature),
  };
}
