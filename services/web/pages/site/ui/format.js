// Numbers, sizes and times in the user's language, and texts for searches and shells.

import {h} from "./dom.js";
import {language, t} from "./translation.js";

/** @typedef {number | string | Date} Time Milliseconds since 1970, or a text that `Date` parses. */

/** @param {number} value */
export const number = value => value.toLocaleString(language(), {maximumFractionDigits: 1});

/** @type {[prefix: string, bytes: number][]} */
const SIZE_UNITS = [["Ti", 2 ** 40], ["T", 1e12], ["Gi", 2 ** 30], ["G", 1e9], ["Mi", 2 ** 20], ["M", 1e6], ["K", 1e3]];

/** A round size in the unit in which it was typed. @param {number} bytes */
function exactSize(bytes) {
  for (const [prefix, unit] of SIZE_UNITS) {
    const hundredths = Math.round(bytes * 100 / unit), step = hundredths < 1e4 && prefix !== "K" ? 1 : 100;
    const isShort = hundredths >= 100 && hundredths < 1e6 && hundredths % step === 0;
    if (isShort && Math.floor(hundredths * unit / 100) === bytes) return {value: hundredths / 100, prefix};
  }
  return null;
}

/** @param {{value: number, prefix: string}} amount */
const withUnit = ({value, prefix}) => `${value.toLocaleString(language())}\u00a0${prefix}${t("B")}`;

/** @param {number} bytes @param {1000 | 1024} base */
function roundedSize(bytes, base) {
  const power = [4, 3, 2, 1].find(one => bytes >= base ** one) ?? 0;
  const prefix = ["", "K", "M", "G", "T"][power] + (power && base === 1024 ? "i" : "");
  return withUnit({value: Math.floor(bytes * 10 / base ** power) / 10, prefix});
}

/** A measured size, as the command line prints it (protocol/src/units.rs). @param {number} bytes */
export const size = bytes => roundedSize(bytes, 1024);

/** A quota or a capacity, in the unit in which it was typed. @param {number} bytes */
export function sizeLimit(bytes) {
  const exact = exactSize(bytes);
  return exact ? withUnit(exact) : size(bytes);
}

/** A measured size beside its limit, in decimal units if the limit has them. @param {number} bytes @param {number | null} limit */
export function sizePart(bytes, limit) {
  if (bytes === limit) return sizeLimit(bytes);
  return roundedSize(bytes, exactSize(limit ?? 0)?.prefix.length === 1 ? 1000 : 1024);
}

/** A limit that is stored in whole MiB. @param {number} count */
export function mebibytes(count) {
  const bytes = count * 2 ** 20, steps = count % 128 && count % 100 ? [50e6, 64e6] : [];
  return sizeLimit(steps.map(step => Math.ceil(bytes / step) * step).find(one => one - bytes < 2 ** 20 && exactSize(one)) ?? bytes);
}

/** A size as the commands accept it, without rounding. @param {number | null} bytes */
export function sizeArgument(bytes) {
  const exact = bytes && exactSize(bytes);
  return exact ? `${exact.value}${exact.prefix}B` : String(bytes ?? "");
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

/** Letters that Unicode does not decompose. @type {Record<string, string>} */
const PLAIN_LETTERS = {æ: "ae", œ: "oe", ß: "ss", ø: "o", ł: "l", đ: "d", ı: "i", ς: "σ"};

/** A text without accents and case, for searches (store-commands/src/search.rs). @param {string} text */
export const fold = text => text.normalize("NFKD").toLowerCase().replace(/[\u0300-\u036f]|[æœßøłđıς]/g, char => PLAIN_LETTERS[char] ?? "");

/** Quotes the words of a command for a POSIX shell. @param {string[]} words */
export const shellCommand = words =>
  words.map(word => /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`).join(" ");
