// Serves the `fetch` handler of a module on descriptor 3. The argument is the module's file.
"use strict";

const fs = require("node:fs");
const http = require("node:http");
const net = require("node:net");
const { Readable } = require("node:stream");
const { pipeline } = require("node:stream/promises");
const vm = require("node:vm");

const LISTENER = 3;
/** A `Response` with one of these statuses must not have a body. */
const WITHOUT_BODY = [204, 205, 304];

/**
 * @typedef {{ fetch(path: string, options?: RequestInit): Promise<Response> }} Bucket
 * @typedef {Record<string, string | Bucket | undefined>} Environment
 * @typedef {(request: Request, environment: Environment) => Response | Promise<Response>} Handler
 */

/**
 * @param {http.IncomingMessage} message
 * @returns {Headers}
 */
function headersOf({ rawHeaders }) {
  const headers = new Headers();
  for (let at = 0; at < rawHeaders.length; at += 2) headers.append(rawHeaders[at], rawHeaders[at + 1]);
  return headers;
}

/**
 * The function's bucket. Its requests are sent one at a time over a single connection.
 * @param {number} fd
 * @returns {Bucket}
 */
function openBucket(fd) {
  const socket = new net.Socket({ fd });
  const agent = Object.assign(new http.Agent({ keepAlive: true, maxSockets: 1 }), { createConnection: () => socket });
  return {
    async fetch(path, options) {
      const request = new Request(`http://bucket${path}`, { duplex: "half", ...options });
      const body = Buffer.from(await request.arrayBuffer());
      /** @type {http.IncomingMessage} */
      const response = await new Promise((resolve, reject) => {
        const settings = { agent, method: request.method, headers: Object.fromEntries(request.headers) };
        http.request(request.url, settings, resolve).on("error", reject).end(body);
      });
      const [content, status] = [Buffer.concat(await response.toArray()), response.statusCode ?? 502];
      return new Response(WITHOUT_BODY.includes(status) ? null : content, { status, headers: headersOf(response) });
    },
  };
}

/**
 * Node.js tells an ES module from CommonJS by the name of the file.
 * @param {string} file
 * @returns {Promise<Handler>}
 */
async function load(file) {
  let named = file.replace(/js$/, "cjs");
  try {
    vm.compileFunction(fs.readFileSync(file, "utf8"));
  } catch {
    named = file.replace(/js$/, "mjs");
  }
  fs.renameSync(file, named);
  const module = await import(named);
  const exported = [module.default?.default, module.default, module];
  const owner = exported.find((one) => typeof one?.fetch === "function");
  const handler = owner?.fetch.bind(owner) ?? exported.find((one) => typeof one === "function");
  if (!handler) throw new Error("the script must export `default { fetch(request, env) }`, or such a function");
  return handler;
}

/**
 * @param {http.IncomingMessage} incoming
 * @returns {Request}
 */
function requestOf(incoming) {
  const { method = "GET", headers, url } = incoming;
  const body = ["GET", "HEAD"].includes(method) ? null : /** @type {ReadableStream} */ (Readable.toWeb(incoming));
  const origin = `${headers["x-forwarded-proto"] ?? "http"}://${headers.host ?? "localhost"}`;
  return new Request(origin + url, { method, headers: headersOf(incoming), body, duplex: "half" });
}

/** @param {string} file */
async function main(file) {
  const handler = await load(file);
  const { BUCKET_FD } = process.env;
  const environment = { ...process.env, bucket: BUCKET_FD ? openBucket(Number(BUCKET_FD)) : undefined };
  const server = http.createServer({ requestTimeout: 0, requireHostHeader: false }, async (incoming, outgoing) => {
    try {
      const response = await handler(requestOf(incoming), environment);
      outgoing.writeHead(response.status, [...response.headers].flat());
      await pipeline(response.body ?? [], outgoing);
    } catch (error) {
      console.error(error);
      if (outgoing.headersSent) outgoing.destroy();
      else outgoing.writeHead(500, { "Content-Type": "text/plain" }).end("The function failed.\n");
    }
  });
  server.listen({ fd: LISTENER });
}

main(process.argv[1]).catch((error) => {
  console.error(error);
  process.exit(1);
});
