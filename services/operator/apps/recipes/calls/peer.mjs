// The WebRTC connection to one other participant. Only one of the two makes offers. It replaces a
// connection that stays down, which recovers from lost messages, failovers and changed addresses.

const CONNECT_MS = 15_000;
const RECONNECT_MS = 3000;

/**
 * @typedef {{attempt: string, description?: RTCSessionDescriptionInit, candidate?: RTCIceCandidateInit}} Signal
 * @typedef {object} Local
 * @property {RTCIceServer[]} iceServers
 * @property {Record<string, MediaStreamTrack | null>} tracks By kind.
 * @property {number} videoBitrate For each peer.
 */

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
    if (candidate) await connection.addIceCandidate(candidate);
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
