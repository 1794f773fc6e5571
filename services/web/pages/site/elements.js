// @ts-nocheck
// The components under their former names, for the views that do not use `ui.js` yet.

import {card, copyField, h as html, stylesheet, svg, translator} from "./ui.js";

export * from "./ui.js";
export {toast as announce} from "./ui.js";
export const t = await translator("legacy");
await stylesheet("legacy");

export const h = (tag, ...rest) => (["svg", "g", "rect", "line", "text"].includes(tag) ? svg : html)(tag, ...rest);
export const section = (title, ...children) => card({title}, children);
export const newKey = key => [
  copyField(t("Access key"), key.access_key), copyField(t("Secret key"), key.secret_key),
  h("p", {}, t("The secret key will not be shown again.")),
];
