// The participants of each room, and their undelivered messages. Nothing is stored: a poll also
// joins the room, so browsers rebuild this state after a restart.

const ROOMS_MAX = 32;
const PARTICIPANTS_MAX = 8;
const INBOX_CHARACTERS_MAX = 128 * 1024;
const INBOX_MESSAGES_MAX = 512;
const POLL_MS = 15_000;
const ABSENCE_MS = 30_000;

/**
 * @typedef {object} Participant
 * @property {string} name
 * @property {{from: string, text: string}[]} inbox
 * @property {boolean} hasNews
 * @property {() => void} [wake] Ends the waiting poll.
 * @property {ReturnType<typeof setTimeout>} [expiry]
 */

/** @type {Map<string, Map<string, Participant>>} */
const rooms = new Map();

export class Refusal extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Joins the room or stays in it. Returns its participants, and takes the caller's messages.
 * @param {string} room @param {string} id @param {string} name
 * @param {boolean} wait Whether to wait for a change.
 */
export async function poll(room, id, name, wait) {
  const participants = rooms.get(room) ?? new Map();
  if (!rooms.has(room) && rooms.size >= ROOMS_MAX) throw new Refusal(429, "too many calls");
  if (!participants.has(id) && participants.size >= PARTICIPANTS_MAX) throw new Refusal(429, "the room is full");
  const caller = participants.get(id) ?? { name: "", inbox: [], hasNews: true };
  rooms.set(room, participants.set(id, caller));
  if (caller.name !== name) {
    caller.name = name;
    participants.forEach(notify);
  }
  clearTimeout(caller.expiry);
  caller.expiry = setTimeout(leave, ABSENCE_MS, room, id);
  caller.wake?.();
  if (wait && !caller.hasNews) {
    let timer;
    await new Promise((wake) => {
      caller.wake = wake;
      timer = setTimeout(wake, POLL_MS);
    });
    clearTimeout(timer);
  }
  caller.hasNews = false;
  const names = Object.fromEntries([...participants].map(([key, other]) => [key, other.name]));
  return { id, names, messages: caller.inbox.splice(0) };
}

/** @param {string} room @param {string} from @param {string} to @param {string} text */
export function send(room, from, to, text) {
  const participants = rooms.get(room);
  const recipient = participants?.has(from) && participants.get(to);
  if (!recipient) throw new Refusal(404, "not in this room");
  const size = recipient.inbox.reduce((sum, message) => sum + message.text.length, text.length);
  if (size > INBOX_CHARACTERS_MAX || recipient.inbox.length >= INBOX_MESSAGES_MAX) {
    throw new Refusal(429, "too many undelivered messages");
  }
  recipient.inbox.push({ from, text });
  notify(recipient);
}

/** @param {string} room @param {string} id */
export function leave(room, id) {
  const participants = rooms.get(room);
  if (!participants?.has(id)) return;
  clearTimeout(participants.get(id)?.expiry);
  participants.forEach(notify);
  participants.delete(id);
  if (participants.size === 0) rooms.delete(room);
}

/** @param {Participant} participant */
function notify(participant) {
  participant.hasNews = true;
  participant.wake?.();
}
