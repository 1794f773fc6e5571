// The building blocks of views. Strings always become text nodes, never markup.

import french from "./french.js";
import {command} from "./session.js";

const root = document.documentElement;
const SVG = ["svg", "g", "rect", "line", "text"];

/** Translates a string into the user's language, and replaces each `{}` with one of `values`. */
export const t = (text, ...values) =>
  (root.lang === "fr" && Object.hasOwn(french, text) ? french[text] : text).replaceAll("{}", () => values.shift());

const flatten = children => children.flat(Infinity).filter(child => child || child === 0);
export const fill = (element, ...children) => element.replaceChildren(...flatten(children));

/** Creates an element. Function attributes become listeners; `false` omits an attribute or a child. */
export function h(tag, attributes, ...children) {
  const element = SVG.includes(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element[name] = value;
    else if (value !== false && value !== undefined) element.setAttribute(name, value);
  }
  fill(element, children);
  return element;
}

export const number = value => value.toLocaleString(root.lang, {maximumFractionDigits: 1});
/** Formats local time in ISO 8601 order (as the Swedish locale does), with non-breaking hyphens. */
export const date = time => new Date(time).toLocaleString("sv").replaceAll("-", "\u2011");
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${number(bytes / 1024 ** power)}\u00a0${["", "Ki", "Mi", "Gi", "Ti"][power]}${t("B")}`;
}

export const viewUrl = (view, parameters = {}) => `#${new URLSearchParams({view, ...parameters})}`;
export const link = (label, view, parameters) => h("a", {href: viewUrl(view, parameters)}, label);
export const section = (title, ...children) => h("section", {}, h("h2", {}, title), children);
export const button = (label, onclick) => h("button", {type: "button", onclick}, label);
export const row = (...children) => h("div", {class: "row"}, children);
export const errorMessage = error => h("p", {class: "bad", role: "alert"}, error.message);
/** Renders a message from the node, in which commands are enclosed in backticks. */
export const nodeMessage = text => h("span", {lang: "en"}, text.split("`").map((part, index) => index % 2 ? h("code", {}, part) : part));

export function table(headers, rows) {
  if (!rows.length) return h("p", {}, h("small", {}, t("No entries.")));
  return h("div", {class: "scroll", tabindex: 0}, h("table", {},
    h("thead", {}, h("tr", {}, headers.map(header => h("th", {}, header)))),
    h("tbody", {}, rows.map(cells => h("tr", {}, headers.map((header, index) => h("td", {"data-head": header}, cells[index])))))));
}

/** Tab links, each as [label, URL, whether it is the current page]. */
export const tabs = (label, links) => h("nav", {"aria-label": label},
  links.map(([name, href, isCurrent]) => h("a", {href, "aria-current": isCurrent && "page"}, name)));

export const field = (label, name, attributes = {}) =>
  h("label", {}, label, h("input", {name, required: true, autocapitalize: "none", spellcheck: "false", ...attributes}));
/** A select element with options given as [value, label]. */
export const dropdown = (label, name, options, selected) => h("label", {}, label,
  h("select", {name}, options.map(([value, text]) => h("option", {value, selected: value === selected}, text))));

/** Renders the current view again. */
export const refresh = () => dispatchEvent(new Event("refresh"));

export function announce(text) {
  const status = document.querySelector("footer p");
  status.textContent = text;
  setTimeout(() => status.textContent === text && fill(status), 4000);
}

/** Renders the result of `load`, and reloads it periodically while it is on the page. */
export async function live(seconds, load) {
  const box = h("div", {}, await load());
  const poll = async () => {
    if (!box.isConnected) return;
    const isInUse = box.contains(document.activeElement) || (box.contains(getSelection().anchorNode) && !getSelection().isCollapsed);
    if (!document.hidden && !isInUse) fill(box, await load().catch(errorMessage));
    setTimeout(poll, seconds * 1000);
  };
  setTimeout(poll, seconds * 1000);
  return box;
}

const shellQuote = arg => /^[\w@%+=:,./-]+$/.test(arg) ? arg : `'${arg.replaceAll("'", "'\\''")}'`;

/** A form that shows its command. `args` builds the command from the field values. The node
 * runs it, unless `run` is given. `finish` gets the result. */
export function form(label, {fields, args, run, finish}) {
  const code = h("code", {}), error = h("p", {class: "bad", role: "alert"});
  const submit = h("button", {type: "submit"}, label), element = h("form", {}, fields, submit, code, error);
  const values = () => Object.fromEntries([...new FormData(element)].map(([name, value]) => [name, value.trim()]));
  const currentArgs = () => flatten(args?.(values()) ?? []).map(String);
  element.oninput = () => fill(code, currentArgs().map(shellQuote).join(" "));
  element.oninput();
  element.onsubmit = async event => {
    event.preventDefault();
    submit.disabled = true;
    fill(error);
    try {
      finish(await (run ? run(values()) : command(...currentArgs().slice(1))));
    } catch (failure) {
      fill(error, nodeMessage(failure.message));
    }
    submit.disabled = false;
  };
  return element;
}

/** A button that opens a `form` in a dialog. `result` renders what the dialog shows afterwards. */
export function action(label, {description, result, ...options}) {
  return button(label, () => {
    const content = h("div", {"aria-live": "polite"}), close = button(t("Close"), () => dialog.close());
    const dialog = h("dialog", {"aria-label": label, onclose: () => dialog.remove()}, h("h2", {}, label), content, close);
    const finish = output => {
      refresh();
      if (result) {
        fill(content, result(output));
        close.focus();
      } else {
        dialog.close();
        announce(t("{}: done", label));
      }
    };
    fill(content, description && h("p", {}, description), form(label, {...options, fields: options.fields?.(), finish}));
    document.body.append(dialog);
    dialog.showModal();
  });
}

export const copyField = (label, value) => h("p", {},
  field(label, "", {value, readonly: true, onfocus: event => event.target.select()}));

export const newKey = key => [
  copyField(t("Access key"), key.access_key), copyField(t("Secret key"), key.secret_key),
  h("p", {}, t("The secret key will not be shown again.")),
];
