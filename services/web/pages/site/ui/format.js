// Numbers, sizes and times in the user's language.

import {h} from "./dom.js";
import {language, t} from "./translation.js";

/** @typedef {number | string | Date} Time Milliseconds since 1970, or a text that `Date` parses. */

/** @param {number} value */
export const number = value => value.toLocaleString(language(), {maximumFractionDigits: 1});

/** A size in binary units, rounded down as the command line prints it. @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${number(Math.floor(bytes * 10 / 1024 ** power) / 10)}\u00a0${["", "Ki", "Mi", "Gi", "Ti"][power]}${t("B")}`;
}

/** Local time in ISO 8601 order (as the Swedish locale has it), with non-breaking hyphens. @param {Time} time */
export const date = time => new Date(time).toLocaleString("sv").replaceAll("-", "\u2011");

/** @type {[Intl.RelativeTimeFormatUnit, number][]} */
const UNITS_S = [["year", 365 * 86400], ["month", 30 * 86400], ["day", 86400], ["hour", 3600], ["minute", 60]];

/** A past or future time, such as "3 hours ago". The exact time is its tooltip. @param {Time} time */
export function relativeTime(time) {
  const then = new Date(time), seconds = (then.getTime() - Date.now()) / 1000;
  const unit = UNITS_S.find(([, length]) => Math.abs(seconds) >= length);
  const text = unit ? new Intl.RelativeTimeFormat(language()).format(Math.round(seconds / unit[1]), unit[0]) : t("just now");
  return h("time", {datetime: then.toISOString(), title: date(then)}, text);
}

/** Quotes the words of a command for a POSIX shell. @param {string[]} words */
export const shellCommand = words =>
  words.map(word => /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`).join(" ");
