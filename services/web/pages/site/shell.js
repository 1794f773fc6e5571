// The frame around each view: the sidebar, which is a menu on a phone.

import {routes} from "./routes.js";
import {logOut, session} from "./session.js";
import {avatar, button, currentParameters, h, icon, identity, logo, refresh, viewUrl} from "./ui.js";
import {language, setLanguage, t} from "./ui/translation.js";
import {myFiles} from "./views/bucket/names.js";

/** @import {Route} from "./routes.js" */

const root = document.documentElement;
root.dataset.theme = localStorage.getItem("theme") ?? "";

/** Switches between light and dark. A choice that equals the system's is not stored. */
function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  root.dataset.theme = next === system ? "" : next;
  localStorage.setItem("theme", root.dataset.theme);
}

function tools() {
  const other = language() === "fr" ? "en" : "fr";
  const translate = button(other === "fr" ? "Français" : "English", () => setLanguage(other).then(refresh), {kind: "quiet", small: true});
  translate.lang = other;
  return h("div", {class: "shell-tools"}, translate,
    button(t("Switch between light and dark"), switchTheme, {icon: "moon", iconOnly: true, kind: "quiet", small: true}),
    session.me && button(t("Log out"), logOut, {icon: "logOut", iconOnly: true, kind: "quiet", small: true}));
}

/** @param {Route} current */
function navigation(current) {
  const entries = routes().filter(route => route.label);
  const highlighted = currentParameters().bucket === myFiles() ? "my-files" : current.parent ?? current.view;
  return h("nav", {"aria-label": t("Pages")}, entries.map((route, index) => [
    route.group !== entries[index - 1]?.group && h("small", {}, route.group),
    h("a", {href: viewUrl(route.view), "aria-current": route.view === highlighted && "page"},
      route.icon && icon(route.icon), route.label),
  ]));
}

/** The user's name, which links to the view `account` if the user has one. @param {import("./session.js").Me} me */
function user(me) {
  const content = identity(avatar(me.name), me.name, `${me.node} · ${me.version}`);
  const hasAccount = routes().some(route => route.view === "account");
  return hasAccount ? h("a", {class: "shell-user", href: viewUrl("account"), title: t("Account")}, content) : h("div", {class: "shell-user"}, content);
}

/** @param {Route} current */
export function shell(current) {
  const {me} = session, brand = h("a", {class: "brand", href: "#"}, logo(), "Trousseau");
  if (!me) return [h("div", {class: "shell-bar"}, brand), tools()];
  const toggle = button(t("Menu"), () => { toggle.ariaExpanded = String(toggle.ariaExpanded !== "true"); }, {icon: "menu", iconOnly: true, kind: "quiet"});
  toggle.classList.add("shell-toggle");
  toggle.ariaExpanded = "false";
  const closeOnLink = (/** @type {{target: Element}} */ {target}) => { if (target.closest("a")) toggle.ariaExpanded = "false"; };
  return [
    h("div", {class: "shell-bar"}, brand, toggle),
    h("div", {class: "shell-panel", onclick: closeOnLink}, navigation(current), h("div", {}, user(me), tools())),
  ];
}
