// The parts of a page: its header, cards, badges, meters, small tables and empty states.

import {classes, h, styled} from "./dom.js";
import {icon} from "./icons.js";
import {breadcrumbs} from "./navigation.js";
import {t} from "./translation.js";

/** @import {Child, Children} from "./dom.js" */
/** @import {IconName} from "./icons.js" */
/** @import {Tone} from "./messages.js" */

/** Items side by side, which wrap. @param {Children} children */
export const row = (...children) => h("div", {class: "row"}, children);
/** Items below each other. @param {Children} children */
export const stack = (...children) => h("div", {class: "stack"}, children);
/** Cards in as many columns as fit. @param {Children} children */
export const grid = (...children) => h("div", {class: "grid"}, children);
/** Secondary text. @param {Children} children */
export const hint = (...children) => h("p", {class: "hint"}, children);

/**
 * The top of a page. `parents` are links to the pages above it.
 * @param {string} title @param {{description?: Child, parents?: Children, badges?: Child, actions?: Child}} [options]
 */
export const pageHeader = (title, {description, parents, badges, actions} = {}) => h("div", {class: "page-header"},
  h("div", {class: "page-title"}, parents && breadcrumbs(parents), row(h("h1", {}, title), badges), description && hint(description)),
  actions && row(actions));

/**
 * A card. With `flush`, its content (a table or a list) reaches its edges.
 * @param {{title?: Child, icon?: IconName, description?: Child, actions?: Child, flush?: boolean, danger?: boolean}} options
 * @param {Children} children
 */
export const card = ({title, icon: name, description, actions, flush, danger}, ...children) =>
  h("section", {class: classes("card", flush && "flush", danger && "dangerous")},
    title && h("div", {class: "card-header"},
      name && emblem(name, danger ? "bad" : "info"),
      h("div", {class: "card-title"}, h("h2", {}, title), description && hint(description)),
      actions && row(actions)),
    children);

/** An icon on a coloured square. @param {IconName} name @param {Tone} [tone] */
export const emblem = (name, tone = "info") => h("span", {class: `emblem tone-${tone}`}, icon(name));

/** A short state, such as "Public". @param {Child} label @param {Tone} [tone] @param {IconName} [name] */
export const badge = (label, tone = "neutral", name) => h("span", {class: `badge tone-${tone}`}, name && icon(name), label);

/** The initial of a name, on a colour that depends on the name. @param {string} name */
export function avatar(name) {
  const hue = [...name].reduce((hash, char) => (hash * 31 + char.charCodeAt(0)) % 360, 7);
  return styled(h("span", {class: "avatar", "aria-hidden": true, "data-initial": name.match(/[\p{L}\d]/u)?.[0] ?? "?"}), {"--hue": hue});
}

/** A picture beside a name and a line of details, as in the first column of a list. @param {Child} picture @param {Child} name @param {Child} [details] */
export const identity = (picture, name, details) =>
  h("div", {class: "identity"}, picture, h("div", {}, h("div", {class: "identity-name"}, name), details && h("small", {}, details)));

/**
 * A bar that shows how much of a limit is used. It turns amber at 80 % and red at 95 %, unless `tone` is set.
 * @param {string} label @param {number} value @param {number} max @param {Tone} [tone]
 */
export function meter(label, value, max, tone) {
  const share = max > 0 ? Math.min(1, value / max) : Number(value > 0), level = share >= .95 ? "bad" : share >= .8 ? "warn" : "info";
  return h("div", {class: `meter tone-${tone ?? level}`, role: "meter", "aria-label": label, "aria-valuenow": Math.round(share * 100)},
    value > 0 && styled(h("div", {}), {width: `${share * 100}%`}));
}

/** A large figure with its label. Put several into `stats`. @param {string} label @param {Child} value @param {Children} details */
export const stat = (label, value, ...details) => h("div", {class: "stat"}, h("small", {}, label), h("strong", {}, value), details);
/** @param {Children} children */
export const stats = (...children) => h("div", {class: "stats"}, children);

/** Names and their values. @param {([name: string, value: Child] | false | null | undefined)[]} entries */
export const facts = entries => h("dl", {class: "facts"}, entries.map(entry => entry && [h("dt", {}, entry[0]), h("dd", {}, entry[1])]));

/** Numbered instructions. @param {{title: string, done?: boolean, content?: Child}[]} entries */
export const steps = entries => h("ol", {class: "steps"}, entries.map(({title, done, content}) => h("li", {class: done && "done"},
  h("span", {class: "step-mark"}, done && [icon("check"), h("span", {class: "visually-hidden"}, t("Done"))]),
  h("div", {class: "stack"}, h("strong", {}, title), content))));

/**
 * Stands in for a list that has no entries yet: says what would be here, and offers the first step.
 * @param {IconName} name @param {string} title @param {Child} [text] @param {Children} actions
 */
export const emptyState = (name, title, text, ...actions) =>
  h("div", {class: "empty"}, emblem(name), h("strong", {}, title), text && hint(text), actions.some(Boolean) && row(actions));

/**
 * A short table, whose rows become blocks on a phone. Use `dataTable` for a list that can be long.
 * @param {string[]} headers @param {Children[]} rows @param {Child} [empty]
 */
export function table(headers, rows, empty = hint(t("No entries."))) {
  if (!rows.length) return h("div", {class: "no-rows"}, empty);
  const isActions = (/** @type {string} */ header) => header === t("Actions");
  return h("div", {class: "table", tabindex: 0}, h("table", {},
    h("thead", {}, h("tr", {}, headers.map(header => h("th", {}, h("span", {class: isActions(header) && "visually-hidden"}, header))))),
    h("tbody", {}, rows.map(cells => h("tr", {}, headers.map((header, index) =>
      h("td", isActions(header) ? {class: "actions"} : {"data-head": header}, cells[index])))))));
}
