// The access key of this tab, and the commands that it signs (protocol/src/web/signed.rs). The secret
// is kept as non-extractable WebCrypto keys, and is discarded when the tab closes.

export const session = {accessKey: "", commandKey: null, s3Key: null, me: null};
let challenge = "";

const bytes = data => typeof data === "string" ? new TextEncoder().encode(data) : data;
export const hex = buffer => Array.from(new Uint8Array(buffer), byte => byte.toString(16).padStart(2, "0")).join("");
export const sha256 = data => crypto.subtle.digest("SHA-256", bytes(data));
export const hmac = (key, text) => crypto.subtle.sign("HMAC", key, bytes(text));
export const hmacKey = data => crypto.subtle.importKey("raw", bytes(data), {name: "HMAC", hash: "SHA-256"}, false, ["sign"]);

export async function logIn(accessKey, secret) {
  session.accessKey = accessKey;
  session.commandKey = await hmacKey(`trousseau-console:${secret}`);
  session.s3Key = await hmacKey(`AWS4${secret}`);
  session.me = await command("whoami");
}

/** Runs `trousseau ARGS… --json`. */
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

export const isAdmin = () => session.me.role === "admin";

/** Whether to offer actions that need this right. Only the store can evaluate a key's policy. */
export function may(bucket, right) {
  const {root, has_policy, rights} = session.me;
  if (has_policy) return right !== "owner";
  return root || rights.some(([name, granted]) => name === bucket && granted[right]);
}

/** Whether the key may use the commands that manage a bucket. */
export const mayManage = bucket => isAdmin() || may(bucket, "owner");
