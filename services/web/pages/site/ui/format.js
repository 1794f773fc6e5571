// Numbers, sizes and times in the user's language.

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

/** A size as the command line prints it (protocol/src/units.rs). @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const {value, prefix} = exactSize(bytes) ?? {value: Math.floor(bytes * 10 / 1024 ** power) / 10, prefix: ["", "Ki", "Mi", "Gi", "Ti"][power]};
  return `${value.toLocaleString(language())}\u00a0${prefix}${t("B")}`;
}

/** A limit that is stored in whole MiB. @param {number} count */
export function mebibytes(count) {
  const bytes = count * 2 ** 20, steps = count % 128 && count % 100 ? [50e6, 64e6] : [];
  return size(steps.map(step => Math.ceil(bytes / step) * step).find(one => one - bytes < 2 ** 20 && exactSize(one)) ?? bytes);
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

/** Quotes the words of a command for a POSIX shell. @param {string[]} words */
export const shellCommand = words =>
  words.map(word => /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`).join(" ");
