// Requests to S3, signed with Signature Version 4.

import {checkSession, hex, hmac, hmacKey, me, session, sha256} from "./session.js";
import {t} from "./ui/translation.js";

/** @typedef {Record<string, string | number | undefined>} Query Undefined values are left out. */
/** @typedef {{accessKey: string, s3Key: CryptoKey | null, token?: string}} Signer */

export const endpoint = document.documentElement.dataset.s3 ?? "";
const ALGORITHM = "AWS4-HMAC-SHA256";

/** An error response. `code` is S3's, such as `NoSuchKey`. */
export class S3Error extends Error {
  /** @param {string} message @param {number} status @param {string} code */
  constructor(message, status, code) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/** A handler for `catch` that turns the error with this code into `null`. @param {string} code */
export const ignore = code => (/** @type {unknown} */ error) => {
  if (error instanceof S3Error && error.code === code) return null;
  throw error;
};

/** @param {string | number} text */
const encode = text => encodeURIComponent(text).replace(/[!'()*]/g, char => `%${char.charCodeAt(0).toString(16).toUpperCase()}`);
/** @param {Query} query */
const queryOf = query => Object.keys(query).filter(name => query[name] !== undefined).sort()
  .map(name => `${name}=${encode(query[name] ?? "")}`).join("&");
/** @param {number} ms */
const timestamp = ms => new Date(ms).toISOString().replace(/[-:]|\.\d+/g, "");
/** @param {string} time */
const scopeOf = time => `${time.slice(0, 8)}/${me().region}/s3/aws4_request`;
/** @param {ArrayBuffer | Uint8Array} buffer */
export const base64 = buffer => btoa(Array.from(new Uint8Array(buffer), byte => String.fromCharCode(byte)).join(""));

/** The URL-encoded path of `BUCKET/KEY`. @param {string} resource */
export function pathOf(resource) {
  const parts = resource.split("/");
  if (parts.includes(".") || parts.includes("..")) throw new Error(t("Browsers cannot access an object with this key. Use an S3 client."));
  return `/${parts.map(encode).join("/")}`;
}

/**
 * @param {Signer} signer @param {string} time @param {string} method @param {string} resource @param {Query} query
 * @param {Record<string, string>} headers @param {string} payload
 */
async function signature(signer, time, method, resource, query, headers, payload) {
  const names = Object.keys(headers).sort();
  const lines = names.map(name => `${name}:${headers[name]}`);
  const canonical = [method, pathOf(resource), queryOf(query), ...lines, "", names.join(";"), payload].join("\n");
  let key = signer.s3Key;
  for (const part of scopeOf(time).split("/")) key = await hmacKey(await hmac(key, part));
  return hex(await hmac(key, [ALGORITHM, time, scopeOf(time), hex(await sha256(canonical))].join("\n")));
}

/** Firefox stores the exception for an untrusted certificate for one port, and S3 has another. */
function unreachable() {
  const advice = endpoint.startsWith("https:") ? ` ${t("Open this address once, to check that the browser accepts its certificate.")}` : "";
  return new Error(t("Cannot reach the S3 endpoint at {}.", endpoint) + advice);
}

/**
 * Sends a request.
 * @param {string} method @param {string} resource @param {Query} [query] @param {string | ArrayBuffer} [body]
 * @param {Record<string, string>} [extra] More headers.
 * @param {{signal?: AbortSignal, onProgress?: (sentBytes: number) => void}} [options]
 */
export async function s3(method, resource, query = {}, body = undefined, extra = {}, {signal, onProgress} = {}) {
  const time = timestamp(Date.now()), hash = await sha256(body ?? "");
  /** @type {Record<string, string>} */
  const headers = {...extra, host: new URL(endpoint).host, "x-amz-date": time, "x-amz-content-sha256": hex(hash)};
  if (session.token) headers["x-amz-security-token"] = session.token;
  if (body !== undefined && !(method === "POST" && query.uploadId)) headers["x-amz-checksum-sha256"] = base64(hash);
  const digest = await signature(session, time, method, resource, query, headers, hex(hash));
  headers.authorization = `${ALGORITHM} Credential=${session.accessKey}/${scopeOf(time)},`
    + `SignedHeaders=${Object.keys(headers).sort().join(";")},Signature=${digest}`;
  delete headers.host;
  headers["cache-control"] = "no-cache";
  // Unlike fetch, XMLHttpRequest reports the progress of an upload, and parses XML without DOMParser,
  // which the Content-Security-Policy forbids.
  const request = new XMLHttpRequest(), abort = () => request.abort();
  request.open(method, `${endpoint}${pathOf(resource)}?${queryOf(query)}`);
  for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
  if (onProgress) request.upload.addEventListener("progress", event => onProgress(event.loaded));
  signal?.throwIfAborted();
  signal?.addEventListener("abort", abort);
  await new Promise(done => { request.addEventListener("loadend", done); request.send(body); });
  signal?.removeEventListener("abort", abort);
  signal?.throwIfAborted();
  if (request.status === 0) throw unreachable();
  // Parsing an empty body would create an error page, whose styles violate the Content-Security-Policy.
  const xml = request.responseText ? request.responseXML?.documentElement : undefined;
  // The response to HEAD has no code.
  if (request.status === 403 && ["InvalidAccessKeyId", ""].includes(text(xml, "Code"))) await checkSession();
  if (request.status >= 300 || xml?.localName === "Error") {
    throw new S3Error(text(xml, "Message") || request.statusText || `HTTP ${request.status}`, request.status, text(xml, "Code"));
  }
  return {xml, body: request.responseText, header: (/** @type {string} */ name) => request.getResponseHeader(name) ?? ""};
}

/**
 * A presigned URL that lets anyone download an object for a limited time.
 * @param {string} resource @param {number} seconds @param {Query} [extra]
 * @param {{origin?: string, signer?: Signer, fromMs?: number}} [options]
 */
export async function presign(resource, seconds, extra = {}, {origin = endpoint, signer = session, fromMs = Date.now()} = {}) {
  const time = timestamp(fromMs);
  const query = {
    ...extra, "X-Amz-Algorithm": ALGORITHM, "X-Amz-Credential": `${signer.accessKey}/${scopeOf(time)}`,
    "X-Amz-Date": time, "X-Amz-Expires": seconds, "X-Amz-SignedHeaders": "host", "X-Amz-Security-Token": signer.token,
  };
  const digest = await signature(signer, time, "GET", resource, query, {host: new URL(origin).host}, "UNSIGNED-PAYLOAD");
  return `${origin}${pathOf(resource)}?${queryOf(query)}&X-Amz-Signature=${digest}`;
}

/** @param {Element | undefined} xml @param {string} selector */
export const all = (xml, selector) => [...xml?.querySelectorAll(selector) ?? []];
/** The text of the first matching element, or "". @param {Element | undefined} xml @param {string} selector */
export const text = (xml, selector) => xml?.querySelector(selector)?.textContent ?? "";
/**
 * Decodes a name in a listing with `encoding-type=url`, which supports names that XML cannot carry.
 * @param {Element | undefined} xml @param {string} selector
 */
export const decodedText = (xml, selector) => decodeURIComponent(text(xml, selector).replaceAll("+", " "));
/** @param {string} value */
export const escapeXml = value => value.replace(/[<>&\r\n]/g, char => `&#${char.charCodeAt(0)};`);
