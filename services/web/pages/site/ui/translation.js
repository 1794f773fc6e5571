// English is the source language. `fr/NAME.js` has the French strings of one page, and `fr/common.js`
// those of the shell and the components. They are loaded only if the language is French.

/** @typedef {(text: string, ...values: (string | number)[]) => string} Translate Translates a text, and replaces each `{}` with a value. */

const root = document.documentElement;
/** @type {Map<string, Record<string, string> | null>} The files in use; null until one is loaded. */
const files = new Map();

root.lang = (localStorage.getItem("language") ?? navigator.language).startsWith("fr") ? "fr" : "en";
export const language = () => root.lang;

/** @param {string} name */
const load = async name => files.set(name, files.get(name) ?? (await import(`../fr/${name}.js`)).default);

/** @type {typeof import("./node-messages.js") | undefined} */
let nodeMessages;

const loadNodeMessages = async () => { nodeMessages = await import("./node-messages.js"); };
if (root.lang === "fr") await loadNodeMessages();

/**
 * Translates a finding, an error or another message of the node.
 * @param {string} english @param {import("./node-messages.js").Coded} [coded]
 */
export const translateMessage = (english, coded = english) => (root.lang === "fr" && nodeMessages?.toFrench(coded)) || english;

/** @param {"en" | "fr"} next */
export async function setLanguage(next) {
  if (next === "fr") await Promise.all([...[...files.keys()].map(load), loadNodeMessages()]);
  root.lang = next;
  localStorage.setItem("language", next);
}

/**
 * The translation function of a page: `const t = await translator("files")`. It looks in `fr/NAME.js`,
 * and then in `fr/common.js`. Call it with string literals, so that the tests find missing translations.
 * @param {string} name @returns {Promise<Translate>}
 */
export async function translator(name) {
  if (!files.has(name)) files.set(name, null);
  if (root.lang === "fr") await load(name);
  return (text, ...values) => {
    const file = root.lang === "fr" && [files.get(name), files.get("common")].find(strings => strings && Object.hasOwn(strings, text));
    return (file ? file[text] : text).replaceAll("{}", () => String(values.shift() ?? "{}"));
  };
}

export const t = await translator("common");

/**
 * A count with its noun, given the translated singular and plural, each with `{}` for the number.
 * @param {number} count @param {string} one @param {string} other
 */
export const plural = (count, one, other) =>
  (new Intl.PluralRules(root.lang).select(count) === "one" ? one : other).replace("{}", count.toLocaleString(root.lang));
