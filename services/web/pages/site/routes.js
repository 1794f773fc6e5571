// The views of the console. Each is a module `views/VIEW.js`, whose default export gets the parameters
// of the URL and returns the content of the page.

import {isAdmin, session} from "./session.js";
import {t} from "./ui/translation.js";

/**
 * @typedef {object} Route
 * @property {string} view
 * @property {string} [label] The entry in the sidebar, if the view has one.
 * @property {import("./ui/icons.js").IconName} [icon]
 * @property {string} [group] The heading above the entry.
 * @property {string} [parent] The view whose entry is highlighted for this view.
 */

/** The views that the user may open. The first one is the default. @returns {Route[]} */
export function routes() {
  const entrances = [{view: "invitation"}, {view: "transfer"}, {view: "callback"}, {view: "authorize"}];
  if (!session.me) return [{view: "login"}, ...entrances];
  const isOperator = Boolean(session.me.role);
  const storage = t("Storage"), access = t("Access"), system = t("System");
  /** @type {(Route | false)[]} */
  const all = [
    isOperator && {view: "overview", label: t("Overview"), icon: "gauge"},
    session.me.session && {view: "home", label: t("Home"), icon: "home"},

    session.me.session && {view: "my-files", label: t("My files"), icon: "folder", group: storage},
    {view: "buckets", label: t("Buckets"), icon: "bucket", group: storage},
    {view: "files", parent: "buckets"},
    {view: "object", parent: "buckets"},
    {view: "sharing", parent: "buckets"},
    {view: "snapshots", parent: "buckets"},
    {view: "settings", parent: "buckets"},
    {view: "sites", label: t("Sites"), icon: "globe", group: storage},
    {view: "site", parent: "sites"},
    session.me.session && {view: "links", label: t("Links"), icon: "link", group: storage},

    isAdmin() && {view: "users", label: t("Users"), icon: "users", group: access},
    isAdmin() && {view: "user", parent: "users"},
    isAdmin() && {view: "group", parent: "users"},
    (isAdmin() || session.me.session) && {view: "keys", label: t("Keys"), icon: "key", group: access},
    session.expiresMs !== null && {view: "account", label: t("Account"), icon: "user", group: access},
    session.me.session && {view: "confirm-email", parent: "account"},

    isOperator && {view: "applications", label: t("Applications"), icon: "apps", group: system},
    isOperator && {view: "application", parent: "applications"},
    isAdmin() && {view: "install", parent: "applications"},
    isOperator && {view: "cluster", label: t("Cluster"), icon: "cluster", group: system},
    isOperator && {view: "processes", label: t("Processes"), icon: "process", group: system},
    isOperator && {view: "logs", label: t("Logs"), icon: "list", group: system},

    ...entrances,
  ];
  return all.filter(route => route !== false);
}
