// Messages to the user: notices, errors, toasts, and content that loads later.

import {fill, h} from "./dom.js";
import {icon} from "./icons.js";
import {t, translateMessage} from "./translation.js";

/** @import {Child, Children} from "./dom.js" */
/** @import {Coded} from "./node-messages.js" */
/** @typedef {"good" | "warn" | "bad" | "info" | "neutral"} Tone */

const TOAST_MS = 5000;
export const TONE_ICONS = /** @type {const} */ ({good: "success", warn: "warning", bad: "error", info: "info", neutral: "info"});

/** Renders a message from the node, in which commands are enclosed in backticks. @param {string} text @param {Coded} [coded] */
export function nodeMessage(text, coded) {
  const translated = translateMessage(text, coded);
  const parts = translated.split("`").map((part, index) => index % 2 ? h("code", {}, part) : part);
  return h("span", translated === text ? {lang: "en"} : {}, parts);
}

/** A coloured box with a message, and optionally the buttons that act on it. @param {Tone} tone @param {Child} content @param {Children} actions */
export const notice = (tone, content, ...actions) => h("div", {class: `notice tone-${tone}`},
  icon(TONE_ICONS[tone]), h("div", {class: "notice-text"}, content), actions.some(Boolean) && h("div", {class: "row"}, actions));

/** @param {unknown} error */
export const messageOf = error => error instanceof Error ? error.message : String(error);

/** @param {unknown} error */
const codedOf = error => /** @type {{coded?: Coded} | undefined} */ (error)?.coded;

/** The code of a message that consists of one phrase. @param {Coded} [coded] */
export const codeOf = coded => typeof coded === "object" && "code" in coded ? coded.code : undefined;

/** @param {unknown} error */
export const errorText = error => error instanceof Error && "code" in error && error.code === "QuotaExceeded"
  ? t("The file does not fit in the remaining quota. Older versions and snapshots count, too.") : nodeMessage(messageOf(error), codedOf(error));

/** @param {unknown} error */
export const errorToast = error => toast(translateMessage(messageOf(error), codedOf(error)), "bad");

/** @param {unknown} error */
export const errorMessage = error => h("div", {role: "alert"}, notice("bad", errorText(error)));

/** Shows a short confirmation, which screen readers announce. @param {string} text @param {Tone} [tone] */
export function toast(text, tone = "good") {
  const element = h("p", {class: `toast tone-${tone}`}, icon(TONE_ICONS[tone]), text);
  document.querySelector("#toasts")?.replaceChildren(element);
  setTimeout(() => element.remove(), tone === "bad" ? 3 * TOAST_MS : TOAST_MS);
}

/** Shows a placeholder until slow content arrives, so that the rest of the page does not wait. @param {Promise<Child>} content */
export function deferred(content) {
  const box = h("div", {class: "stack", "aria-busy": true}, h("div", {class: "skeleton"}));
  content.catch(errorMessage).then(result => {
    fill(box, result);
    box.removeAttribute("aria-busy");
  });
  return box;
}
