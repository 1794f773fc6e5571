// Content that follows the node's state. An update changes only what differs, so the focus, a text
// selection and open details stay.

import {afterShown, flatten, h} from "./dom.js";
import {date} from "./format.js";
import {errorText, notice} from "./messages.js";
import {t} from "./translation.js";

/** @import {Child} from "./dom.js" */

/** Unchanged data is rendered again after this time, for relative times. */
const REDRAW_MS = 30_000;
/** These have listeners that hold data, so they are replaced as a whole. */
const INTERACTIVE = "button, figure, form, .menu-anchor";

/**
 * Renders the result of `load`, and reloads it periodically while it is on the page. If that fails, the
 * last result stays, below a warning. An element with the same `data-key` as before is left as it is.
 * @template Data
 * @param {number} seconds @param {() => Promise<Data>} load @param {(data: Data, redraw: () => void) => Child} render
 */
export async function watch(seconds, load, render) {
  let data = await load(), loadedMs = Date.now(), drawnMs = 0;
  /** @type {Error | string} */
  let failure = "";
  const content = h("div", {class: "watched"}), warning = h("div", {role: "status"}), box = h("div", {class: "watched"}, warning, content);
  const redraw = () => {
    const focused = content.contains(document.activeElement) && document.activeElement;
    patch(content, render(data, redraw));
    drawnMs = Date.now();
    if (focused && !focused.isConnected) successorOf(focused, content)?.focus({preventScroll: true});
  };
  // A form whose command is running has `aria-disabled` on its button.
  const isInUse = () => box.matches(":active, :has(:popover-open, [aria-disabled=true])")
    || [...document.querySelectorAll("dialog")].some(one => !one.contains(box));
  const update = async () => {
    const next = await load();
    if (isInUse()) return;
    const isDue = JSON.stringify(next) !== JSON.stringify(data) || Date.now() - drawnMs > REDRAW_MS;
    [data, loadedMs, failure] = [next, Date.now(), ""];
    if (isDue) redraw();
  };
  const poll = async () => {
    if (!box.isConnected) return;
    if (!document.hidden && !isInUse()) {
      // `fetch` throws a TypeError if there is no connection.
      await update().catch(error => { failure = error instanceof TypeError ? t("The node does not answer.") : error; });
      patch(warning, failure && notice("warn", [h("strong", {}, t("Not updated since {}.", date(loadedMs).slice(11))), " ", errorText(failure)]));
    }
    setTimeout(poll, seconds * 1000);
  };
  redraw();
  afterShown(box, seconds * 1000, poll);
  return Object.assign(box, {redraw});
}

/** Makes the children of `parent` equal to `content`. @param {Element} parent @param {Child} content */
function patch(parent, content) {
  const before = [...parent.childNodes], after = flatten(content).map(child => typeof child === "string" ? new Text(child) : child);
  for (const [index, next] of after.entries()) {
    const old = before[index];
    if (!old) parent.append(next);
    else if (!reuse(old, next)) old.replaceWith(next);
  }
  for (const old of before.slice(after.length)) old.remove();
}

/** Updates `old` in place, if that is possible. @param {Node} old @param {Node} next */
function reuse(old, next) {
  if (!(old instanceof Element && next instanceof Element)) return old.isEqualNode(next);
  if (old.hasAttribute("data-key")) return old.getAttribute("data-key") === next.getAttribute("data-key");
  if (old.matches(INTERACTIVE)) return old.matches(":focus-within, figure") && old.isEqualNode(next);
  if (old instanceof HTMLDetailsElement) next.toggleAttribute("open", old.open);
  if (!old.cloneNode().isEqualNode(next.cloneNode())) return false;
  patch(old, [...next.childNodes]);
  return true;
}

/** The control that has replaced a focused one. @param {Element} old @param {Element} parent */
function successorOf(old, parent) {
  const name = (/** @type {Element} */ element) => element.ariaLabel ?? element.textContent;
  return [...parent.querySelectorAll(old.localName)].filter(one => one instanceof HTMLElement).find(one => name(one) === name(old));
}
