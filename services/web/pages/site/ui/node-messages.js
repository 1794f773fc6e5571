// Translates the messages of the node by their codes (protocol/src/message.rs).

import catalogue from "../fr/node-messages.js";
import {translateUncoded} from "./uncoded-messages.js";

/** @typedef {{code: string, parameters?: {[name: string]: Coded}}} Phrase */
/** @typedef {string | Phrase | (string | Phrase)[]} Coded */

/**
 * The French text, or null if a code is unknown, as in a tab that was opened before an upgrade.
 * @param {Coded} message
 */
export function toFrench(message) {
  let isComplete = true;
  /** @param {Coded} part @param {boolean} isProse False for a name, which must stay as it is. @returns {string} */
  function render(part, isProse) {
    if (typeof part === "string") return isProse ? translateUncoded(part) : part;
    if (Array.isArray(part)) return part.map(item => render(item, isProse)).join("");
    isComplete &&= Object.hasOwn(catalogue, part.code);
    return isComplete ? catalogue[part.code].replace(/\{(\w+)(\*?)\}/g, (_, name, star) => render(part.parameters?.[name] ?? "", Boolean(star))) : "";
  }
  const text = render(message, true);
  return isComplete ? text : null;
}
