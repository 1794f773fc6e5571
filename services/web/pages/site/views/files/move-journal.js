// Records moves in the browser's storage until they are complete. A move holds a lock while a tab runs it.

import {hex, me, session, sha256} from "../../session.js";

/** @typedef {import("./listing.js").Entry & {target: string}} Move An entry with its new key. */

/** @param {string} bucket */
const prefixOf = bucket => `move ${me().user?.id ?? session.accessKey} ${bucket} `;

/** The name of the record and the lock of these moves. @param {string} bucket @param {Move[]} moves */
export const recordName = async (bucket, moves) => prefixOf(bucket) + hex(await sha256(JSON.stringify(moves.map(({key, target}) => [key, target]))));

/** Returns whether the record existed. @param {string} name @param {Move[]} moves */
export function addRecord(name, moves) {
  const existed = localStorage.getItem(name) !== null;
  localStorage.setItem(name, JSON.stringify(moves));
  return existed;
}

/** @param {string} name */
export const removeRecord = name => localStorage.removeItem(name);

/** @param {string} bucket */
const namesIn = bucket => Object.keys(localStorage).filter(name => name.startsWith(prefixOf(bucket)));

/** @param {string} bucket */
export const removeRecordsOf = bucket => namesIn(bucket).forEach(removeRecord);

/** The user's recorded moves that no tab is running. @param {string} bucket @returns {Promise<{name: string, moves: Move[]}[]>} */
export async function interruptedMoves(bucket) {
  const {held = []} = await navigator.locks.query();
  return namesIn(bucket).filter(name => !held.some(lock => lock.name === name))
    .map(name => ({name, moves: JSON.parse(localStorage.getItem(name) ?? "[]")})).filter(({moves}) => moves.length);
}
