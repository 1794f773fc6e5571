// An entry of a list with the class `tiles`.

import {h} from "./dom.js";
import {identity} from "./layout.js";

/** @import {Child} from "./dom.js" */

/** A card that is one link. @param {Child} picture @param {string} name @param {string | null | false} href @param {Child} [details] @param {Child} [mark] */
export function tile(picture, name, href, details, mark) {
  const title = href ? h("a", {href, ...!href.startsWith("#") && {target: "_blank", rel: "noreferrer"}}, name) : name;
  return h("li", {class: "card"}, identity(picture, title, details), mark);
}
