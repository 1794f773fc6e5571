// The login of this tab, and the commands that it signs (protocol/src/web/signed.rs). The secret is kept
// only as non-extractable WebCrypto keys. There are no cookies, so no other site can use the login.

import {deleteLogin, loadLogin, storeLogin} from "./stored-session.js";

/** @typedef {{read: boolean, write: boolean, owner: boolean}} Rights */
/**
 * The result of `whoami`.
 * @typedef {object} Me
 * @property {string} name
 * @property {string} node
 * @property {string} version
 * @property {string} region
 * @property {"admin" | "inspect" | null} role
 * @property {boolean} root
 * @property {boolean} quorum Without it, only commands of the role `inspect` run.
 * @property {boolean} appliance
 * @property {string[]} allow The permissions of `console.allow`.
 * @property {boolean} has_policy
 * @property {boolean} create_buckets
 * @property {[bucket: string, rights: Rights][]} rights
 * @property {string | null} public_s3
 * @property {string | null} s3_url The address of S3 for other people and programs.
 * @property {boolean} session Whether a user is logged in, and not an access key.
 * @property {User | null} user
 */
/**
 * A row of `user list`.
 * @typedef {object} User
 * @property {string} name
 * @property {string} id The permanent ID.
 * @property {"active" | "invited" | "suspended" | "never logged in"} state
 * @property {boolean} suspended
 * @property {Me["role"]} role
 * @property {string | null} display_name
 * @property {string | null} email
 * @property {number | null} invited_until_ms
 * @property {number | null} quota_bytes
 * @property {number | null} used_bytes Null if a shard does not respond.
 * @property {string[]} buckets
 * @property {string[]} groups
 * @property {number | null} last_login_ms
 */

/** The code of the node's answer to a key that has expired, was deleted, or belongs to a suspended user. */
const WRONG_KEY = "wrong-key";
const EXPIRY_CHECK_MS = 30_000;
/** Any node can run these. Other commands of operators, such as erasing a disk, must reach the node that the page shows. */
const ON_ANY_NODE = new Set(["whoami", "user", "group", "key", "bucket", "snapshot", "explain", "site", "domain", "overview", "metrics"]);
const MISDIRECTED = 421;
const LOGGED_OUT = {accessKey: "", commandKey: null, s3Key: null, expiresMs: null, me: null};

/** @type {import("./stored-session.js").Login & {me: Me | null, token?: string}} The visitor of a link has a session token, and cannot run commands. */
export const session = {...LOGGED_OUT};
let challenge = "", isReturningToLogin = false;
/** @type {Promise<void> | undefined} */
let restoring;
/** @typedef {{kind?: "ended" | "unconfirmed", message?: string, coded?: unknown}} LogoutReason */

/** Values that survive a reload of this tab, or a visit to the provider. */
export const tabStorage = {
  /** @param {string} name @param {unknown} value */
  put: (name, value) => sessionStorage.setItem(name, JSON.stringify(value)),
  /** @param {string} name @returns {any} */
  get: name => JSON.parse(sessionStorage.getItem(name) ?? "null") ?? undefined,
  /** @param {string} name @returns {any} */
  take(name) {
    const value = tabStorage.get(name);
    sessionStorage.removeItem(name);
    return value;
  },
};

/** Tells the other tabs which access key has logged out. */
const logouts = new BroadcastChannel("logout");
logouts.onmessage = ({data}) => { if (data === session.accessKey) location.reload(); };
// The back button must not show a page from before the logout.
addEventListener("pageshow", ({persisted}) => { if (persisted && !session.me) location.reload(); });
// An upload cannot continue without its session, so it must not ask the user to stay.
addEventListener("beforeunload", event => { if (isReturningToLogin) event.stopImmediatePropagation(); });
// The node decides whether the session has expired, because the browser's clock may be wrong.
setInterval(() => {
  if (session.me && Date.now() > (session.expiresMs ?? Infinity)) checkSession();
}, EXPIRY_CHECK_MS);

/** @param {string | BufferSource} data */
const bytes = data => typeof data === "string" ? new TextEncoder().encode(data) : data;
/** @param {ArrayBuffer} buffer */
export const hex = buffer => Array.from(new Uint8Array(buffer), byte => byte.toString(16).padStart(2, "0")).join("");
/** @param {string | BufferSource} data */
export const sha256 = data => crypto.subtle.digest("SHA-256", bytes(data));
/** @param {CryptoKey | null} key @param {string} text */
export const hmac = (key, text) => crypto.subtle.sign("HMAC", /** @type {CryptoKey} */ (key), bytes(text));
/** @param {string | BufferSource} data */
export const hmacKey = data => crypto.subtle.importKey("raw", bytes(data), {name: "HMAC", hash: "SHA-256"}, false, ["sign"]);

/** Moves the token of an invitation or a transfer, or the provider's code, out of the address bar and the history. */
export function hideSecretsInUrl() {
  const {view, user, token} = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  const query = new URLSearchParams(location.search);
  if (["invitation", "transfer"].includes(view) && token) {
    tabStorage.put(view, {user: user ?? "", token});
    history.replaceState(null, "", `/#view=${view}`);
  } else if (query.has("state")) {
    tabStorage.put("callback", Object.fromEntries(query));
    history.replaceState(null, "", "/#view=callback");
  }
}

/**
 * @param {string} accessKey @param {string} secret
 * @param {{stay?: boolean, expiresMs?: number | null}} [options] With `stay`, the login survives a reload.
 */
export async function logIn(accessKey, secret, {stay, expiresMs = null} = {}) {
  const login = {accessKey, expiresMs, commandKey: await hmacKey(`trousseau-console:${secret}`), s3Key: await hmacKey(`AWS4${secret}`)};
  // An invitation can be opened while another user is logged in.
  const isSwitch = Boolean(session.me);
  if (isSwitch) await endSession();
  await activate(login);
  if (stay) await storeLogin(login);
  if (isSwitch) addEventListener("hashchange", () => location.reload());
}

/** @param {import("./stored-session.js").Login} login */
async function activate(login) {
  Object.assign(session, login, {me: null});
  try {
    session.me = await command("whoami");
  } catch (error) {
    Object.assign(session, LOGGED_OUT);
    throw error;
  }
}

async function restore() {
  const login = await loadLogin();
  await (login && activate(login).catch(async ({message, coded}) => {
    if (coded?.code === WRONG_KEY) await deleteLogin(login.accessKey);
    tabStorage.put("logout", coded?.code === WRONG_KEY ? {kind: "ended"} : {message, coded});
  }));
}

/** Restores the stored login when the page loads, and later reads the user's current rights. */
export async function updateSession() {
  if (session.me) session.me = await command("whoami");
  else await (restoring ??= restore());
}

/** Ends the session on the node and in this browser. An access key stays valid. Returns whether the node has confirmed it. */
async function endSession() {
  const {accessKey, expiresMs} = session, user = me().name;
  session.me = null;
  await deleteLogin(accessKey);
  const hasEnded = expiresMs === null || await command("user", "session", "end", user, accessKey).then(() => true, ({coded}) => coded?.code === WRONG_KEY);
  Object.assign(session, LOGGED_OUT);
  logouts.postMessage(accessKey);
  return hasEnded;
}

export async function logOut() {
  if (!await endSession()) tabStorage.put("logout", {kind: "unconfirmed"});
  location.replace("/");
}

/** Why the login page is shown, if the user has not asked for it. @returns {LogoutReason | undefined} */
export const takeLogoutReason = () => tabStorage.take("logout");

/** Reloads, so that nothing of the user stays in memory. The next login returns to the same view. @returns {Promise<never>} */
async function returnToLogin() {
  if (!isReturningToLogin) {
    isReturningToLogin = true;
    await deleteLogin(session.accessKey);
    tabStorage.put("logout", {kind: "ended"});
    location.reload();
  }
  return new Promise(() => {});
}

/** @type {Promise<unknown> | undefined} */
let checking;

/** Shows the login page if the session has ended, and then never returns. Concurrent calls share one command. */
export const checkSession = () => session.token ? undefined : checking ??= command("whoami").catch(() => {}).finally(() => { checking = undefined; });

/** Runs `trousseau ARGS… --json`. @param {string[]} args @returns {Promise<any>} */
export const command = (...args) => commandWithFile(undefined, ...args);

/** Like `command`, with the content of the file that it names. @param {string | undefined} input @param {string[]} args @returns {Promise<any>} */
export async function commandWithFile(input, ...args) {
  const node = session.me?.role && !ON_ANY_NODE.has(args[0]) ? session.me.node : null;
  for (;;) {
    const body = JSON.stringify({access_key: session.accessKey, challenge, nonce: crypto.randomUUID(), words: args, input});
    const headers = {"x-signature": hex(await hmac(session.commandKey, body)), ...node && {"x-node": node}};
    const response = await fetch("/command", {method: "POST", headers, body});
    if (!response.ok && response.status !== MISDIRECTED) throw new Error(await response.text());
    const reply = await response.json();
    if ("done" in reply) return reply.done;
    if (reply.coded?.code === WRONG_KEY && session.me) return returnToLogin();
    if (!reply.challenge || body.includes(reply.challenge)) throw Object.assign(new Error(reply.failed ?? reply.denied ?? body), {coded: reply.coded});
    challenge = reply.challenge;
  }
}

/** The user, in a view that needs a login. */
export const me = () => /** @type {Me} */ (session.me);

/** Whether a user without a role is logged in. */
export const isMember = () => Boolean(session.me?.session && !session.me.role);

export const isAdmin = () => me().role === "admin";

/** Whether to offer actions that need this right. Only the store can evaluate a key's policy. @param {string} bucket @param {keyof Rights} right */
export function may(bucket, right) {
  const {root, has_policy, rights} = me();
  if (has_policy) return right !== "owner";
  return root || rights.some(([name, granted]) => name === bucket && granted[right]);
}

/** Whether the key may use the commands that manage a bucket. @param {string} bucket */
export const mayManage = bucket => isAdmin() || may(bucket, "owner");
