// Translates the messages of the node by their codes (protocol/src/message.rs).

import catalogue from "../fr/node-messages.js";

/** @typedef {{code: string, parameters?: {[name: string]: Coded}}} Phrase */
/** @typedef {string | Phrase | (string | Phrase)[]} Coded */

/**
 * The French text, or null if a code is unknown, as in a tab that was opened before an upgrade.
 * @param {Coded} message
 */
export function toFrench(message) {
  let isComplete = true;
  /** @param {Coded} part @returns {string} */
  function render(part) {
    if (typeof part === "string") return part;
    if (Array.isArray(part)) return part.map(render).join("");
    isComplete &&= Object.hasOwn(catalogue, part.code);
    return isComplete ? catalogue[part.code].replace(/\{(\w+)\}/g, (_, name) => render(part.parameters?.[name] ?? "")) : "";
  }
  const text = render(message);
  return isComplete ? text : null;
}
