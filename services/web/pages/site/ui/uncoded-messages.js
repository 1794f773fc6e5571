// Translates the few English sentences that arrive without a code, by matching patterns.

import {COMPOSED, LITERAL} from "../fr/uncoded-messages.js";

/** Longer sentences quote user data, and matching them could be slow. */
const SENTENCE_LENGTH_MAX = 1000;
/** The end of a sentence. The group keeps it in the result of `split`. */
const BOUNDARY = /(\.(?:\s+|$)|\n)/;

// A pattern that begins with a value comes last, because it also matches the end of another.
const RULES = Object.entries({...LITERAL, ...COMPOSED})
  .sort(([one], [other]) => Number(one.startsWith("{}")) - Number(other.startsWith("{}")))
  .map(([english, french]) => ({pattern: new RegExp(`^${english.replace(/[$()*+.?[\\\]^|]/g, "\\$&").replaceAll("{}", "(.*?)")}$`), french}));

/** @param {string} text @returns {string} */
function sentence(text) {
  if (text.length > SENTENCE_LENGTH_MAX) return text;
  for (const {pattern, french} of RULES) {
    const values = pattern.exec(text)?.slice(1);
    if (values) return french.replace(/\{(\*?)\}/g, (_, star) => (star ? sentence : String)(values.shift() ?? ""));
  }
  return text;
}

/** Keeps the sentences that match no pattern. @param {string} text */
export const translateUncoded = text => text.split(BOUNDARY).map((part, index) => index % 2 ? part : sentence(part)).join("");
