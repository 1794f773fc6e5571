// The page of a call: devices, buttons, and one tile for each participant.

import { Peer } from "./peer.mjs";

const REQUEST_MS = 20_000;
const RETRY_MS = 2000;
const REFRESH_MS = 1000;
/** In bit/s, for all peers together. */
const VIDEO_BITRATE = 1_500_000;

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const nameInput = /** @type {HTMLInputElement} */ (element("name"));
const identity = { token: location.hash.slice(1), key: crypto.randomUUID() };
/** @type {import("./peer.mjs").Local} */
const local = { iceServers: [], tracks: { audio: null, video: null }, videoBitrate: VIDEO_BITRATE };
/** @type {Map<string, Peer>} */
const peers = new Map();
/** @type {{id: string, names: Record<string, string>}} */
let room = { id: "", names: {} };
let hasLeft = false;

/** @type {Record<string, () => Promise<MediaStream>>} */
const SOURCES = {
  microphone: () => navigator.mediaDevices.getUserMedia({ audio: true }),
  camera: () => navigator.mediaDevices.getUserMedia({ video: { width: 640, height: 360, frameRate: 20 } }),
  screen: () => navigator.mediaDevices.getDisplayMedia({ video: { frameRate: 5 } }),
};
/** @type {Map<string, MediaStreamTrack>} */
const captures = new Map();

// A video element plays no sound until it has a frame, so a participant without a camera sends these.
const blank = Object.assign(document.createElement("canvas"), { width: 160, height: 90 });
const blankContext = blank.getContext("2d");
const [blankTrack] = blank.captureStream().getTracks();

/** @param {string} source */
async function toggle(source) {
  const button = /** @type {HTMLButtonElement} */ (element(source));
  button.disabled = true;
  captures.get(source)?.stop();
  try {
    if (!captures.delete(source)) {
      const [track] = (await SOURCES[source]()).getTracks();
      track.onended = () => toggle(source);
      captures.set(source, track);
    }
    element("no-device").hidden = true;
  } catch {
    element("no-device").hidden = false;
  }
  button.disabled = false;
  button.setAttribute("aria-pressed", String(captures.has(source)));
  const video = captures.get("screen") ?? captures.get("camera") ?? blankTrack;
  local.tracks = { audio: captures.get("microphone") ?? null, video };
  /** @type {HTMLVideoElement} */ (element("preview")).srcObject = new MediaStream([video]);
  refresh();
}

/** @param {string} action @param {object} fields */
function post(action, fields) {
  const body = JSON.stringify({ ...identity, ...fields });
  return fetch(action, { method: "POST", body, signal: AbortSignal.timeout(REQUEST_MS) });
}

/** @param {string} id @param {string} name */
function addPeer(id, name) {
  const tile = Object.assign(document.createElement("figure"), { id });
  const video = Object.assign(document.createElement("video"), { autoplay: true, playsInline: true, controls: true });
  tile.append(video, Object.assign(document.createElement("figcaption"), { textContent: name }));
  element("tiles").append(tile);
  peers.set(id, new Peer(local, video, (signal) => post("send", { to: id, text: JSON.stringify(signal) })));
}

function refresh() {
  blankContext?.fillRect(0, 0, blank.width, blank.height);
  for (const [id, name] of Object.entries(room.names)) {
    if (id !== room.id && !peers.has(id)) addPeer(id, name);
  }
  local.videoBitrate = Math.floor(VIDEO_BITRATE / Math.max(2, peers.size));
  for (const [id, peer] of peers) {
    // A restarted server knows nobody yet, which must not end a working connection.
    if (id in room.names || peer.isConnected) {
      if (room.id < id) peer.offerIfDown().catch(console.warn);
      peer.updateSenders().catch(console.warn);
    } else {
      peer.close();
      peers.delete(id);
      element(id).remove();
    }
  }
  element("connecting").hidden = [...peers.values()].every((peer) => peer.isConnected);
}

/** Returns the HTTP status. @param {boolean} wait */
async function poll(wait) {
  const response = await post("poll", { name: nameInput.value, wait });
  if (!response.ok) return response.status;
  const { id, names, messages, relay } = await response.json();
  // Every node that serves the site also accepts the relay's port.
  const address = `${location.hostname}:${relay.port}`;
  const urls = [`stun:${address}`, `turn:${address}?transport=udp`, `turn:${address}?transport=tcp`];
  local.iceServers = [{ urls, username: relay.username, credential: relay.credential }];
  room = { id, names };
  refresh();
  // The connection queues these operations. They never settle if it closes, so nothing awaits them.
  for (const { from, text } of messages) peers.get(from)?.receive(JSON.parse(text)).catch(console.warn);
  return response.status;
}

async function join() {
  element("join").hidden = true;
  element("leave").hidden = false;
  setInterval(refresh, REFRESH_MS);
  let status = 0;
  while (status !== 403 && !hasLeft) {
    status = await poll(status === 200).catch(() => 0);
    element("expired").hidden = status !== 403;
    element("full").hidden = status !== 429;
    element("offline").hidden = [200, 403, 429].includes(status);
    if (status !== 200) await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

function showRoom() {
  element("room").hidden = false;
  element("screen").hidden = !navigator.mediaDevices.getDisplayMedia;
  for (const source of Object.keys(SOURCES)) element(source).onclick = () => toggle(source);
  element("copy").onclick = () => navigator.clipboard.writeText(location.href);
  element("leave").onclick = window.onhashchange = () => location.reload();
  element("join").onsubmit = (event) => {
    event.preventDefault();
    join();
  };
  window.onpageshow = () => hasLeft && location.reload();
  window.onpagehide = () => {
    hasLeft = true;
    navigator.sendBeacon("leave", JSON.stringify(identity));
  };
  local.tracks.video = blankTrack;
  toggle("microphone").then(() => toggle("camera"));
}

if (navigator.language.startsWith("fr")) {
  document.documentElement.lang = "fr";
  document.querySelectorAll("[data-fr]").forEach((node) => (node.textContent = node.getAttribute("data-fr")));
}
if (location.pathname === "/") element("open").hidden = false;
else showRoom();
