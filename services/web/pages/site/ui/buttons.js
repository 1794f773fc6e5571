// Buttons and menus.

import {classes, fill, h, styled} from "./dom.js";
import {icon} from "./icons.js";
import {errorToast} from "./messages.js";

/** @import {Child} from "./dom.js" */
/**
 * @typedef {object} Look
 * @property {import("./icons.js").IconName} [icon]
 * @property {"primary" | "danger" | "quiet" | "plain"} [kind] A page has at most one primary button.
 * @property {boolean} [iconOnly] The label is only a tooltip, and the name for screen readers.
 * @property {boolean} [small]
 */

/** @param {string} label @param {Look} look */
const attributesOf = (label, {kind, iconOnly, small}) =>
  ({class: classes("button", kind, iconOnly && "icon-only", small && "small"), "aria-label": iconOnly && label, title: iconOnly && label});
/** @param {string} label @param {Look} look */
const contentOf = (label, look) => [look.icon && icon(look.icon), !look.iconOnly && label];

/** A button. If `run` fails, a toast shows the error. @param {string} label @param {() => unknown} run @param {Look} [look] */
export function button(label, run, look = {}) {
  const onclick = async () => {
    try {
      await run();
    } catch (error) {
      errorToast(error);
    }
  };
  return h("button", {type: "button", onclick, ...attributesOf(label, look)}, contentOf(label, look));
}

/** A link that looks like a button. Other sites open in a new tab. @param {string} label @param {string} href @param {Look} [look] */
export const linkButton = (label, href, look = {}) =>
  h("a", {href, ...!href.startsWith("#") && {target: "_blank", rel: "noreferrer"}, ...attributesOf(label, look)}, contentOf(label, look));

/**
 * A button that opens a list of buttons and links, such as those of `action`.
 * @param {string} label @param {() => Child} items @param {Look} [look]
 */
export function menu(label, items, look = {icon: "more", iconOnly: true, kind: "quiet"}) {
  const list = h("div", {class: "menu", popover: "auto"}), opener = button(label, () => {}, look);
  const entries = () => [...list.querySelectorAll("button, a")].filter(entry => entry instanceof HTMLElement);
  opener.popoverTargetElement = list;
  list.addEventListener("beforetoggle", event => {
    if (event.newState !== "open") return;
    fill(list, items());
    const {top, bottom, right} = opener.getBoundingClientRect(), {clientWidth, clientHeight} = document.documentElement;
    const fitsBelow = bottom + 40 * entries().length + 20 < clientHeight || top < clientHeight / 2;
    styled(list, {
      left: `max(.5rem, min(${right}px, ${clientWidth}px - .5rem) - var(--menu-width))`,
      top: `${scrollY + (fitsBelow ? bottom + 4 : top - 4)}px`, translate: fitsBelow ? "none" : "0 -100%",
    });
  });
  // The menu closes first, so that a dialog returns the focus to the opener.
  list.addEventListener("click", () => { list.hidePopover(); opener.focus(); }, {capture: true});
  const element = h("span", {class: "menu-anchor"}, opener, list);
  element.addEventListener("keydown", event => {
    const step = {ArrowDown: 1, ArrowUp: -1}[event.key], all = entries();
    if (!step || !list.matches(":popover-open")) return;
    event.preventDefault();
    const index = all.findIndex(entry => entry === document.activeElement);
    all.at(index < 0 ? Math.min(0, step) : (index + step) % all.length)?.focus();
  });
  return element;
}
