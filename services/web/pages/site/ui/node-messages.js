// Translates the English messages of the node, sentence by sentence, with a catalogue of patterns.

/** @typedef {{pattern: RegExp, clue: string, length: number, isAnchored: boolean, translation: string}} Rule */

/** Longer sentences quote user data, and matching them could be slow. */
const SENTENCE_LENGTH_MAX = 1000;
/** A pattern with less text of its own could match an unrelated sentence, so it applies only to values. */
const DISTINCT_LENGTH = 10;
/** The space between two sentences, outside backticks. The group keeps it in the result of `split`. */
const BOUNDARY = /((?<=[.?]) +(?=[^`]*(?:`[^`]*`[^`]*)*$)|\s*\n\s*)/;
/** @type {Record<string, string>} */
const UNITS = {B: "o", KiB: "Kio", MiB: "Mio", GiB: "Gio", TiB: "Tio", d: "j", h: "h", min: "min", s: "s"};

/** @param {string} key @param {string} translation @returns {Rule} */
function rule(key, translation) {
  const parts = key.split("{}");
  const escaped = parts.map(part => part.replace(/[$()*+.?[\\\]^{|}]/g, "\\$&"));
  const clue = parts.reduce((longest, part) => part.length > longest.length ? part : longest);
  const [length, isAnchored] = [parts.join("").length, parts[0].length >= DISTINCT_LENGTH];
  return {pattern: new RegExp(`^${escaped.join("(.*?)")}$`), clue, length, isAnchored, translation};
}

/**
 * The function that translates a message. It keeps the sentences that the catalogue lacks.
 * @param {Record<string, string>} catalogue @returns {(text: string) => string}
 */
export function messageTranslator(catalogue) {
  // The most specific pattern wins. One that begins with a value comes last, because it also matches the end of another.
  const rules = Object.entries(catalogue).map(([key, translation]) => rule(key, translation))
    .sort((one, other) => Number(other.isAnchored) - Number(one.isAnchored) || other.length - one.length);

  /** @type {Record<string, (value: string) => string>} What each placeholder does with its value. */
  const placeholders = {
    "": value => value,
    "*": value => phrase(value, 0),
    list: value => value.replaceAll(" or ", " ou ").replaceAll(" and ", " et "),
    noun: value => value === "data" ? "données" : "objets",
  };

  /** @param {string} text @param {number} lengthMin @returns {string} */
  function phrase(text, lengthMin = DISTINCT_LENGTH) {
    const [, number, unit] = /^([\d.]+) ([A-Za-z]{1,3})$/.exec(text) ?? [];
    if (number && Object.hasOwn(UNITS, unit)) return `${number.replace(".", ",")} ${UNITS[unit]}`;
    if (text.length > SENTENCE_LENGTH_MAX) return text;
    for (const {pattern, clue, length, translation} of rules) {
      const values = length >= lengthMin && text.includes(clue) && pattern.exec(text)?.slice(1);
      if (values) return translation.replace(/\{([^{}]*)\}/g, (_, name) => placeholders[name](values.shift() ?? ""));
    }
    return text;
  }

  /** @param {string} text */
  const sentence = text => text.endsWith(".") ? `${phrase(text.slice(0, -1))}.` : phrase(text);
  return text => text.split(BOUNDARY).map((part, index) => index % 2 ? part : sentence(part)).join("");
}
