// Dialogs, and actions: buttons that ask in a dialog before they run a command.

import {button} from "./buttons.js";
import {classes, fill, h} from "./dom.js";
import {field, form} from "./forms.js";
import {emblem} from "./layout.js";
import {toast} from "./messages.js";
import {refresh} from "./navigation.js";
import {t} from "./translation.js";

/** @import {Child} from "./dom.js" */
/** @import {FormOptions, Values} from "./forms.js" */

/**
 * Opens a modal dialog, which is removed when it closes or the user leaves the view.
 * @param {string} title @param {Child} content @param {{danger?: boolean, wide?: boolean}} [options]
 */
export function openDialog(title, content, {danger, wide} = {}) {
  /** @returns {void} */
  const close = () => dialog.close();
  const dialog = h("dialog", {"aria-label": title, class: classes(wide && "wide")},
    h("div", {class: "dialog-header"}, danger && emblem("warning", "bad"), h("h2", {}, title)), content,
    h("div", {class: "dialog-close"}, button(t("Close"), close, {icon: "close", iconOnly: true, kind: "quiet"})));
  addEventListener("hashchange", close);
  dialog.addEventListener("close", () => {
    removeEventListener("hashchange", close);
    dialog.remove();
  });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * @typedef {object} ActionOptions
 * @property {string} [title] The title of the dialog, if it differs from the label.
 * @property {string} [submit] The label of the button that submits, if it differs.
 * @property {Child} [description] What will happen.
 * @property {() => Child} [fields]
 * @property {FormOptions["args"]} [args]
 * @property {FormOptions["run"]} [run]
 * @property {(result: any, values: Values) => Child} [result] What the dialog shows afterwards. Without it, the dialog closes.
 * @property {(result: any, values: Values) => unknown} [after] Runs on success. By default, the view is rendered again.
 * @property {boolean} [danger] The action destroys something, or makes it public.
 * @property {string} [confirm] A name that the user must type, for what cannot be undone.
 * @property {boolean} [wide]
 */

/** Opens a `form` in a dialog. @param {string} label @param {ActionOptions} options */
export function openAction(label, {title = label, submit = label, description, fields, args, run, result, after = refresh, danger, confirm, wide}) {
  const content = h("div", {class: "stack", "aria-live": "polite"}), close = () => dialog.close();
  /** @type {FormOptions["finish"]} */
  const finish = async (output, values) => {
    if (result) {
      const done = button(t("Done"), close, {kind: "primary"});
      fill(content, result(output, values), h("div", {class: "form-buttons"}, done));
      done.focus();
    } else {
      close();
      toast(t("{}: done", title));
    }
    await after(output, values);
  };
  const confirmation = confirm && field(t("Type “{}” to confirm", confirm), "confirmation",
    {pattern: confirm.replace(/[$()*+./?[\\\]^{|}]/g, "\\$&"), title: confirm});
  const cancel = button(t("Cancel"), close);
  fill(content, description && h("div", {class: "description"}, description),
    form(submit, {fields: [fields?.(), confirmation], args, run, finish, danger, buttons: cancel}));
  const dialog = openDialog(title, content, {danger, wide});
  const first = content.querySelector("input, select, textarea") ?? (danger ? cancel : content.querySelector("[type=submit]"));
  if (first instanceof HTMLElement) first.focus();
  return dialog;
}

/** A button that calls `openAction`. @param {string} label @param {ActionOptions & import("./buttons.js").Look} options */
export const action = (label, options) =>
  button(label, () => openAction(label, options), {...options, kind: options.kind ?? (options.danger ? "danger" : undefined)});
