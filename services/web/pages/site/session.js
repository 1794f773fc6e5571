// The access key of this tab, and the commands that it signs (protocol/src/web/signed.rs). The secret
// is kept as non-extractable WebCrypto keys, and is discarded when the tab closes.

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
 * @property {boolean} has_policy
 * @property {boolean} create_buckets
 * @property {[bucket: string, rights: Rights][]} rights
 * @property {string | null} public_s3
 */

/** @type {{accessKey: string, commandKey: CryptoKey | null, s3Key: CryptoKey | null, me: Me | null}} */
export const session = {accessKey: "", commandKey: null, s3Key: null, me: null};
let challenge = "";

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

/** @param {string} accessKey @param {string} secret */
export async function logIn(accessKey, secret) {
  session.accessKey = accessKey;
  session.commandKey = await hmacKey(`trousseau-console:${secret}`);
  session.s3Key = await hmacKey(`AWS4${secret}`);
  session.me = await command("whoami");
}

export const logOut = () => location.replace("/");

/** Runs `trousseau ARGS… --json`. @param {string[]} args @returns {Promise<any>} */
export async function command(...args) {
  for (;;) {
    const body = JSON.stringify({access_key: session.accessKey, challenge, nonce: crypto.randomUUID(), words: args});
    const headers = {"x-signature": hex(await hmac(session.commandKey, body))};
    const response = await fetch("/command", {method: "POST", headers, body});
    if (!response.ok) throw new Error(await response.text());
    const reply = await response.json();
    if ("done" in reply) return reply.done;
    if (!reply.challenge || body.includes(reply.challenge)) throw new Error(reply.failed ?? reply.denied ?? body);
    challenge = reply.challenge;
  }
}

/** The user, in a view that needs a login. */
export const me = () => /** @type {Me} */ (session.me);

export const isAdmin = () => me().role === "admin";

/** Whether to offer actions that need this right. Only the store can evaluate a key's policy. @param {string} bucket @param {keyof Rights} right */
export function may(bucket, right) {
  const {root, has_policy, rights} = me();
  if (has_policy) return right !== "owner";
  return root || rights.some(([name, granted]) => name === bucket && granted[right]);
}

/** Whether the key may use the commands that manage a bucket. @param {string} bucket */
export const mayManage = bucket => isAdmin() || may(bucket, "owner");
