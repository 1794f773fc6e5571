// Serves the page, signs the links of rooms, and passes WebRTC signalling between browsers.
// The node requires a member's login for every path outside /room.

import { createHmac, randomBytes, timingSafeEqual } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { leave, poll, Refusal, send } from "./rooms.mjs";

/** @import { IncomingMessage, ServerResponse } from "node:http" */

const BODY_BYTES_MAX = 64 * 1024;
const CONNECTIONS_MAX = 1024;
const NAME_CHARACTERS_MAX = 64;
const REQUEST_MS = 20_000;
const DAY_S = 86_400;

const LINK_DAYS = Number(setting("LINK_DAYS", /^[1-9]\d{0,3}$/, "a number from 1 to 9999"));
const LINK_SECRET = setting("LINK_SECRET", /^\w{16,}$/, "at least 16 letters and digits");
const TURN_SECRET = setting("TURN_SECRET", /^\w{16,}$/, "at least 16 letters and digits");
const RELAY_PORT = Number(setting("RELAY_PORT", /^[1-9]\d{0,4}$/, "a port number"));

const HEADERS = {
  "Cache-Control": "no-store",
  "Content-Security-Policy": "default-src 'self'; base-uri 'none'; frame-ancestors 'none'",
  "Content-Type": "application/json",
  "X-Content-Type-Options": "nosniff",
};
const FILES = new Map(
  [
    ["/", "page.html", "text/html"],
    ["/room/", "page.html", "text/html"],
    ["/room/page.css", "page.css", "text/css"],
    ["/room/page.mjs", "page.mjs", "text/javascript"],
    ["/room/peer.mjs", "peer.mjs", "text/javascript"],
  ].map(([path, name, type]) => [path, { type, content: readFileSync(new URL(name, import.meta.url)) }]),
);

/** @param {string} name @param {RegExp} pattern @param {string} expected */
function setting(name, pattern, expected) {
  const value = process.env[name] ?? "";
  if (!pattern.test(value)) throw new Error(`${name} must be ${expected}`);
  return value;
}

const now = () => Math.floor(Date.now() / 1000);

/** @param {string} text */
const sign = (text) => createHmac("sha256", LINK_SECRET).update(text).digest("hex").slice(0, 32);

function newToken() {
  const claim = `${randomBytes(8).toString("hex")}-${now() + LINK_DAYS * DAY_S}`;
  return `${claim}-${sign(claim)}`;
}

/** @param {unknown} token */
function roomOf(token) {
  const parts = typeof token === "string" && /^(([\da-f]{16})-(\d{10}))-([\da-f]{32})$/.exec(token);
  const [, claim, room, expiry, signature] = parts || [];
  if (claim && timingSafeEqual(Buffer.from(signature), Buffer.from(sign(claim))) && Number(expiry) > now()) return room;
  throw new Refusal(403, "the link is invalid or has expired");
}

/** Credentials in the format of coturn's `use-auth-secret`. @param {string} room */
function relayAccess(room) {
  const username = `${now() + DAY_S}:${room}`;
  return { port: RELAY_PORT, username, credential: createHmac("sha1", TURN_SECRET).update(username).digest("base64") };
}

/** @param {IncomingMessage} request @returns {Promise<Record<string, unknown>>} */
async function readBody(request) {
  const chunks = [];
  let size = 0;
  for await (const chunk of request) {
    size += chunk.length;
    if (size <= BODY_BYTES_MAX) chunks.push(chunk);
  }
  if (size > BODY_BYTES_MAX) throw new Refusal(413, "the request is too large");
  try {
    return JSON.parse(Buffer.concat(chunks).toString()) ?? {};
  } catch {
    throw new Refusal(400, "the request is not JSON");
  }
}

/** @param {Record<string, unknown>} body @param {string} name */
function field(body, name, lengthMax = NAME_CHARACTERS_MAX) {
  const value = body[name];
  if (typeof value === "string" && value && value.length <= lengthMax) return value;
  throw new Refusal(400, `${name} must have 1 to ${lengthMax} characters`);
}

/** @param {string} path @param {Record<string, unknown>} body */
async function act(path, body) {
  const room = roomOf(body.token);
  // The others learn only the ID, so they cannot act for this participant.
  const id = sign(`participant ${field(body, "key")}`);
  switch (path) {
    case "/room/poll":
      return { ...(await poll(room, id, field(body, "name"), body.wait === true)), relay: relayAccess(room) };
    case "/room/send":
      return send(room, id, field(body, "to"), field(body, "text", BODY_BYTES_MAX));
    case "/room/leave":
      return leave(room, id);
    default:
      throw new Refusal(404, "not found");
  }
}

/** @param {IncomingMessage} request @param {ServerResponse} response */
async function respond(request, response) {
  const [path] = (request.url ?? "").split("?");
  if (request.method !== "POST") {
    const file = FILES.get(path);
    if (!file) throw new Refusal(404, "not found");
    response.writeHead(200, { ...HEADERS, "Content-Type": file.type }).end(file.content);
  } else if (path === "/open") {
    if (!request.headers["remote-id"]) throw new Refusal(403, "only members can open a room");
    // A fragment keeps the token out of access logs.
    response.writeHead(303, { ...HEADERS, Location: `/room/#${newToken()}` }).end();
  } else {
    const reply = await act(path, await readBody(request));
    response.writeHead(200, HEADERS).end(JSON.stringify(reply ?? {}));
  }
}

// The node's proxy closes idle connections. If this server did, a POST could be lost.
const server = createServer({ requestTimeout: REQUEST_MS, keepAliveTimeout: 0 }, (request, response) => {
  respond(request, response).catch((error) => {
    if (!(error instanceof Refusal) && request.complete) console.error(error);
    response.writeHead(error.status ?? 500, HEADERS).end(JSON.stringify({ error: error.message }));
  });
});
server.maxConnections = CONNECTIONS_MAX;
server.listen(8080);
