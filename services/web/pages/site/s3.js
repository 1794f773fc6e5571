// @ts-nocheck
// Requests to S3, signed with Signature Version 4.

import {t} from "./ui/translation.js";
import {hex, hmac, hmacKey, session, sha256} from "./session.js";

export const endpoint = document.documentElement.dataset.s3;
const ALGORITHM = "AWS4-HMAC-SHA256";

const encode = text => encodeURIComponent(text).replace(/[!'()*]/g, char => `%${char.charCodeAt(0).toString(16).toUpperCase()}`);
const queryOf = query => Object.keys(query).filter(name => query[name] !== undefined).sort()
  .map(name => `${name}=${encode(query[name])}`).join("&");
const now = () => new Date().toISOString().replace(/[-:]|\.\d+/g, "");
const scopeOf = time => `${time.slice(0, 8)}/${session.me.region}/s3/aws4_request`;
export const base64 = buffer => btoa(String.fromCharCode(...new Uint8Array(buffer)));

/** The URL-encoded path of `BUCKET/KEY`. */
export function pathOf(resource) {
  const parts = resource.split("/");
  if (parts.includes(".") || parts.includes("..")) throw new Error(t("Browsers cannot access an object with this key. Use an S3 client."));
  return `/${parts.map(encode).join("/")}`;
}

async function signature(time, method, resource, query, headers, payload) {
  const names = Object.keys(headers).sort();
  const lines = names.map(name => `${name}:${headers[name]}`);
  const canonical = [method, pathOf(resource), queryOf(query), ...lines, "", names.join(";"), payload].join("\n");
  let key = session.s3Key;
  for (const part of scopeOf(time).split("/")) key = await hmacKey(await hmac(key, part));
  return hex(await hmac(key, [ALGORITHM, time, scopeOf(time), hex(await sha256(canonical))].join("\n")));
}

/** Sends a request. Returns the headers and the XML of the response; an error has S3's `code`. */
export async function s3(method, resource, query = {}, body = undefined, extra = {}) {
  const time = now(), hash = await sha256(body ?? "");
  const headers = {...extra, host: new URL(endpoint).host, "x-amz-date": time, "x-amz-content-sha256": hex(hash)};
  if (method === "PUT" && body !== undefined) headers["x-amz-checksum-sha256"] = base64(hash);
  const digest = await signature(time, method, resource, query, headers, hex(hash));
  headers.authorization = `${ALGORITHM} Credential=${session.accessKey}/${scopeOf(time)},`
    + `SignedHeaders=${Object.keys(headers).sort().join(";")},Signature=${digest}`;
  delete headers.host;
  headers["cache-control"] = "no-cache";
  // Unlike fetch, XMLHttpRequest parses XML without DOMParser, which the Content-Security-Policy forbids.
  const request = new XMLHttpRequest();
  request.open(method, `${endpoint}${pathOf(resource)}?${queryOf(query)}`);
  for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
  await new Promise(done => { request.onloadend = done; request.send(body); });
  if (request.status === 0) throw new Error(t("Cannot reach the S3 endpoint at {}.", endpoint));
  // Parsing an empty body would create an error page, whose styles violate the Content-Security-Policy.
  const xml = request.responseText ? request.responseXML?.documentElement : undefined;
  if (request.status >= 300 || xml?.localName === "Error") {
    throw Object.assign(new Error(text(xml, "Message") ?? request.statusText), {code: text(xml, "Code")});
  }
  return {xml, header: name => request.getResponseHeader(name)};
}

/** A presigned URL that lets anyone download an object for a limited time. */
export async function presign(resource, seconds, extra = {}, origin = endpoint) {
  const time = now();
  const query = {
    ...extra, "X-Amz-Algorithm": ALGORITHM, "X-Amz-Credential": `${session.accessKey}/${scopeOf(time)}`,
    "X-Amz-Date": time, "X-Amz-Expires": seconds, "X-Amz-SignedHeaders": "host",
  };
  const digest = await signature(time, "GET", resource, query, {host: new URL(origin).host}, "UNSIGNED-PAYLOAD");
  return `${origin}${pathOf(resource)}?${queryOf(query)}&X-Amz-Signature=${digest}`;
}

export const all = (xml, selector) => [...xml.querySelectorAll(selector)];
export const text = (xml, selector) => xml?.querySelector(selector)?.textContent;
/** Decodes a name in a listing with `encoding-type=url`, which supports names that XML cannot carry. */
export const decodedText = (xml, selector) => decodeURIComponent((text(xml, selector) ?? "").replaceAll("+", " "));
