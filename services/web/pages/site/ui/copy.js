// Values and commands that the user takes elsewhere.

import {isMember} from "../session.js";
import {button} from "./buttons.js";
import {fill, h, uniqueId} from "./dom.js";
import {icon} from "./icons.js";
import {toast} from "./messages.js";
import {t} from "./translation.js";

/** @param {string | (() => string)} text */
export function copyButton(text) {
  const element = button(t("Copy"), async () => {
    await navigator.clipboard.writeText(typeof text === "string" ? text : text());
    toast(t("Copied"));
    fill(element, icon("check"));
    setTimeout(() => fill(element, icon("copy")), 1500);
  }, {icon: "copy", iconOnly: true, kind: "quiet", small: true});
  return element;
}

/** A read-only field with a copy button. @param {string} label @param {string} value */
export function copyField(label, value) {
  const id = uniqueId();
  return h("div", {class: "field"}, h("label", {for: id}, label),
    h("div", {class: "copy-field"}, h("input", {id, value, readonly: true, onfocus: event => event.target.select()}), copyButton(value)));
}

/** A short value in a line of text or a table. @param {string} value */
export const copyable = value => h("span", {class: "copyable"}, h("code", {}, value), copyButton(value));

/** Lines of a configuration file or a script. @param {string} text */
export const codeBlock = text => h("div", {class: "code-block"}, h("pre", {}, text), copyButton(text));

/** The command that does the same as a form or a page. Members do not see it. @param {string} text */
export const commandLine = text => !isMember()
  && h("div", {class: "command", title: t("The same on the command line")}, icon("terminal"), h("code", {}, text), copyButton(text));
