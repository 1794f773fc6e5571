// The WebRTC connection to one other participant. Only one of the two makes offers. It replaces a
// connection that stays down, which recovers from lost messages, failovers and changed addresses.

const CONNECT_MS = 15_000;
const RECONNECT_MS = 3000;
/** The top byte of a candidate's priority. Browsers give a relay 0 or 1 over TCP, and 2 to 5 over UDP. */
const PREFERENCE = { unit: 2 ** 24, udpRelayMin: 2, peerReflexive: 110 };

/**
 * @typedef {{attempt: string, description?: RTCSessionDescriptionInit, candidate?: RTCIceCandidateInit}} Signal
 * @typedef {object} Local
 * @property {RTCIceServer[]} iceServers
 * @property {Record<string, MediaStreamTrack | null>} tracks By kind.
 * @property {number} videoBitrate For each peer.
 */

/**
 * If a check from the peer's TCP relay overtakes its candidate, that path counts as peer-reflexive,
 * and Chromium drops the UDP path for good. So the UDP relay must rank higher still. Direct paths
 * keep winning: only the relay reaches this candidate, and a pair ranks by its lower end first.
 * @param {RTCIceCandidateInit} candidate
 */
function preferUdpRelay(candidate) {
  const { unit, udpRelayMin, peerReflexive } = PREFERENCE;
  const fields = candidate.candidate?.split(" ") ?? []; // RFC 8839, 5.1
  const [priority, type] = [Number(fields[3]), fields[7]];
  if (type !== "relay" || priority < udpRelayMin * unit) return candidate;
  fields[3] = String((peerReflexive + 1) * unit + (priority % unit));
  return { ...candidate, candidate: fields.join(" ") };
}

export class Peer {
  /** @type {RTCPeerConnection | undefined} */
  #connection;
  #attempt = "";
  #retryAt = 0;
  /** @type {Promise<unknown>} */
  #queue = Promise.resolve();

  /** @param {Local} local @param {HTMLVideoElement} video @param {(signal: Signal) => Promise<unknown>} send */
  constructor(local, video, send) {
    this.local = local;
    this.video = video;
    this.send = send;
  }

  get isConnected() {
    return this.#connection?.connectionState === "connected";
  }

  async offerIfDown() {
    if (this.isConnected) this.#retryAt = performance.now() + RECONNECT_MS;
    if (performance.now() < this.#retryAt) return;
    this.#retryAt = performance.now() + CONNECT_MS;
    const connection = this.#replaceConnection(crypto.randomUUID());
    connection.addTransceiver("audio");
    connection.addTransceiver("video");
    await this.#describe(connection);
  }

  /** @param {Signal} signal */
  async receive({ attempt, description, candidate }) {
    const isOffer = description?.type === "offer";
    const connection = isOffer ? this.#replaceConnection(attempt) : this.#connection;
    if (!connection || attempt !== this.#attempt) return;
    if (candidate) await connection.addIceCandidate(preferUdpRelay(candidate));
    if (description) await connection.setRemoteDescription(description);
    if (isOffer) await this.#describe(connection);
  }

  /** Applies the local tracks and bit rate, which needs no negotiation. */
  async updateSenders() {
    for (const { sender, receiver } of this.#connection?.getTransceivers() ?? []) {
      const { kind } = receiver.track;
      if (sender.track !== this.local.tracks[kind]) await sender.replaceTrack(this.local.tracks[kind]);
      const parameters = sender.getParameters();
      const [encoding] = parameters.encodings;
      if (kind === "video" && encoding && encoding.maxBitrate !== this.local.videoBitrate) {
        encoding.maxBitrate = this.local.videoBitrate;
        await sender.setParameters(parameters);
      }
    }
  }

  close() {
    this.#connection?.close();
  }

  /** @param {string} attempt */
  #replaceConnection(attempt) {
    this.close();
    const connection = new RTCPeerConnection({ iceServers: this.local.iceServers, bundlePolicy: "max-bundle" });
    const stream = new MediaStream();
    connection.ontrack = ({ track }) => {
      stream.addTrack(track);
      this.video.srcObject = stream;
    };
    connection.onicecandidate = ({ candidate }) => candidate && this.#signal({ attempt, candidate });
    this.#attempt = attempt;
    this.#queue = Promise.resolve();
    this.#connection = connection;
    return connection;
  }

  /** @param {RTCPeerConnection} connection */
  async #describe(connection) {
    for (const transceiver of connection.getTransceivers()) transceiver.direction = "sendrecv";
    await connection.setLocalDescription();
    this.#signal({ attempt: this.#attempt, description: connection.localDescription?.toJSON() });
  }

  /** Sends in order, because a candidate must follow its description. @param {Signal} signal */
  #signal(signal) {
    this.#queue = this.#queue.then(() => signal.attempt === this.#attempt && this.send(signal)).catch(console.warn);
  }
}
