// Forms and their fields. A form shows the command that it runs, except to members.

import {command} from "../session.js";
import {commandLine} from "./copy.js";
import {classes, fill, flatten, h, uniqueId} from "./dom.js";
import {shellCommand} from "./format.js";
import {errorMessage, errorToast} from "./messages.js";

/** @import {Attributes, Child} from "./dom.js" */
/** @typedef {Record<string, string>} Values The fields by name. Only passwords keep their outer spaces. */

/** @param {string} label @param {HTMLElement} control @param {Child} help */
function labelled(label, control, help) {
  control.id = uniqueId();
  if (help) control.setAttribute("aria-describedby", `${control.id}-help`);
  return h("div", {class: "field"}, h("label", {for: control.id}, label), control, help && h("small", {id: `${control.id}-help`}, help));
}

const VERBATIM = {required: true, autocapitalize: "none", autocomplete: "off", spellcheck: "false"};

/**
 * An input, which is required unless `attributes` has `required: false`.
 * @param {string} label @param {string} name @param {Attributes} [attributes] @param {Child} [help]
 */
export const field = (label, name, attributes = {}, help) => labelled(label, h("input", {name, ...VERBATIM, ...attributes}), help);

/** @param {string} label @param {string} name @param {string} [value] @param {Attributes} [attributes] @param {Child} [help] */
export const textArea = (label, name, value = "", attributes = {}, help) =>
  labelled(label, h("textarea", {name, rows: 10, ...VERBATIM, ...attributes}, value), help);

/**
 * @param {string} label @param {string} name @param {[value: string | number, label: string | number][]} options
 * @param {string | number | null} [selected] @param {Child} [help]
 */
export const dropdown = (label, name, options, selected, help) => labelled(label,
  h("select", {name}, options.map(([value, text]) => h("option", {value, selected: value === selected}, text))), help);

/** @param {Attributes} attributes @param {string} label @param {Child} help */
const choice = (attributes, label, help) =>
  h("label", {class: "choice"}, h("input", attributes), h("span", {}, label, help && h("small", {}, help)));

/**
 * A checkbox. Its value is missing from the form's values unless it is checked, so it can be a flag of the command.
 * @param {string} label @param {string} name @param {{value?: string, checked?: boolean, help?: Child}} [options]
 */
export const checkbox = (label, name, {value = "on", checked, help} = {}) => choice({type: "checkbox", name, value, checked}, label, help);

/**
 * Radio buttons, for a few options that need an explanation.
 * @param {string} label @param {string} name @param {[value: string, label: string, help?: Child][]} options @param {string} [selected]
 */
export const choices = (label, name, options, selected = options[0][0]) => h("fieldset", {}, h("legend", {}, label),
  options.map(([value, text, help]) => choice({type: "radio", name, value, checked: value === selected}, text, help)));

/**
 * @typedef {object} FormOptions
 * @property {Child} [fields]
 * @property {(values: Values) => Child[]} [args] The command, starting with `trousseau` or another program.
 *   Nested lists are flattened, and empty words are left out.
 * @property {(values: Values) => unknown} [run] Does the work. By default, the node runs the command of `args`.
 * @property {(result: any, values: Values) => unknown} [finish] Gets the result.
 * @property {boolean} [danger] The action destroys something, or makes it public.
 * @property {Child} [buttons] Other buttons, beside the one that submits.
 */

/** A form. An error appears above its button. @param {string} label The label of the button. @param {FormOptions} options */
export function form(label, {fields, args, run, finish, danger, buttons}) {
  const preview = h("div", {}), error = h("div", {});
  const submit = h("button", {type: "submit", class: classes("button", "primary", danger && "danger")}, label);
  const element = h("form", {}, fields, preview, error, h("div", {class: "form-buttons"}, buttons, submit));
  const isPassword = (/** @type {string} */ name) => element.querySelector(`[type=password][name="${name}"]`);
  const values = () => Object.fromEntries([...new FormData(element)]
    .map(([name, value]) => [name, isPassword(name) ? String(value) : String(value).trim()]));
  const words = () => flatten(args?.(values())).map(String);
  const showCommand = () => fill(preview, words().length > 0 && commandLine(shellCommand(words())));
  showCommand();
  element.addEventListener("input", showCommand);
  element.addEventListener("submit", async event => {
    event.preventDefault();
    if (submit.ariaDisabled) return;
    submit.ariaDisabled = "true"; // unlike `disabled`, this keeps the focus
    fill(error);
    try {
      const given = values(), result = await (run ? run(given) : command(...words().slice(1)));
      await finish?.(result, given);
    } catch (failure) {
      if (element.isConnected) fill(error, errorMessage(failure));
      else errorToast(failure); // its dialog was closed in the meantime
    }
    submit.ariaDisabled = null;
  });
  return element;
}
