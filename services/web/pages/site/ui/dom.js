// Creates elements. Strings always become text nodes, never markup.

/** @typedef {Node | string | number | boolean | null | undefined | Children} Child Falsy children other than 0 are left out. */
/** @typedef {Child[]} Children */
/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: any) => unknown)>} Attributes */

/** @param {Child} child @returns {(Node | string)[]} */
export function flatten(child) {
  if (Array.isArray(child)) return child.flatMap(flatten);
  if (typeof child === "number") return [String(child)];
  return child && child !== true ? [child] : [];
}

/** Replaces the children of an element. @param {Element} element @param {Children} children */
export const fill = (element, ...children) => element.replaceChildren(...flatten(children));

/** @template {Element} T @param {T} element @param {Attributes} attributes @param {Children} children */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else if (value !== false && value !== undefined && value !== null) element.setAttribute(name, String(value));
  }
  fill(element, children);
  return element;
}

/**
 * Creates an HTML element. Functions such as `onclick` become listeners; `false` omits an attribute.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag @param {Attributes} attributes @param {Children} children
 */
export const h = (tag, attributes, ...children) => build(document.createElement(tag), attributes, children);

/**
 * Creates an SVG element, like `h`.
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag @param {Attributes} attributes @param {Children} children
 */
export const svg = (tag, attributes, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** Joins the class names that are set. @param {(string | false | null | undefined)[]} names */
export const classes = (...names) => names.filter(Boolean).join(" ");

/**
 * Sets CSS properties. The Content-Security-Policy forbids the `style` attribute.
 * @template {HTMLElement | SVGElement} T @param {T} element @param {Record<string, string | number>} properties
 */
export function styled(element, properties) {
  for (const [name, value] of Object.entries(properties)) element.style.setProperty(name, String(value));
  return element;
}

/**
 * Calls `action` some time after `element` has entered the page, unless it has left by then. A view enters when its slowest part has loaded.
 * @param {Element} element @param {number} delayMs @param {() => unknown} action
 */
export function afterShown(element, delayMs, action) {
  const observer = new ResizeObserver(() => {
    if (!element.isConnected) return;
    observer.disconnect();
    setTimeout(() => element.isConnected && action(), delayMs);
  });
  observer.observe(element);
}

let lastId = 0;
export const uniqueId = () => `id-${++lastId}`;

/** @type {Record<string, Promise<unknown>>} */
const stylesheets = {};

/** Loads `styles/NAME.css` once. A page awaits this at its top level. @param {string} name */
export const stylesheet = name => stylesheets[name] ??= new Promise(done => {
  document.head.append(h("link", {rel: "stylesheet", href: `/styles/${name}.css`, onload: done, onerror: done}));
});
