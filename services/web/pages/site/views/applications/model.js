// The applications of the cluster: where each one runs, and what this node knows about it.

import {command} from "../../session.js";
import {badge, emblem, externalLink, h, mebibytes, translator} from "../../ui.js";
import {canChange, loadOverview} from "../overview/model.js";

const t = await translator("applications");

/**
 * @typedef {object} Details A row of `server apps`.
 * @property {string} name
 * @property {string} state
 * @property {string | null} node
 * @property {boolean} replicated
 * @property {string[]} addresses
 * @property {string | null} health
 * @property {number | null} memory_kb
 * @property {{write_bytes_per_second: number, flush_us: number | null, throttled: boolean} | null} volume
 * @property {number} version
 * @property {string[]} sources
 * @property {string | null} recipe
 * @property {Permission[]} permissions
 * @property {Record<string, string>} containers
 */
/** @typedef {import("../overview/model.js").Placement & {details?: Details}} Application Only administrators get details, and only of what is installed on this node. */

export async function loadApplications() {
  const [overview, listed] = await Promise.all([loadOverview(), canChange() && command("server", "apps")]);
  /** @type {Details[]} */
  const rows = listed?.result ?? [];
  // The other nodes learn of a new application a little later.
  const unplaced = rows.filter(row => !overview.applications.some(one => one.name === row.name))
    .map(({name, node, replicated}) => ({name, node, replicated, zone: null, serving: null, can_restart_on: []}));
  /** @type {Application[]} */
  const applications = [...overview.applications, ...unplaced].map(one =>
    ({...one, details: one.replicated || one.node === overview.node ? rows.find(row => row.name === one.name) : undefined}));
  return {overview, applications: applications.sort((a, b) => a.name.localeCompare(b.name))};
}

/** @param {Application} application @param {import("../overview/model.js").Overview} overview */
export function stateBadge({name, node, serving, details}, overview) {
  if (overview.nodes.some(one => one.node === node && !one.online)) return badge(t("Its node is offline"), "bad", "error");
  if (details?.state === "stopped") return badge(t("Stopped"), "neutral", "pause");
  const {state, health} = (node === overview.node && details) || {};
  const isCrashing = overview.findings.some(({kind, parameters}) =>
    kind === "application-crash-loop" && parameters.application === name && parameters.node === node);
  if (isCrashing || state === "crashing") return badge(t("Crash loop"), "bad", "error");
  if (health?.includes("unhealthy")) return badge(t("Unhealthy"), "bad", "error");
  if (state === "idle") return badge(t("Idle"), "neutral", "pause");
  if (state === "runtime") return badge(t("Function runtime"));
  if (state === "starting") return badge(t("Starting"), "info", "refresh");
  if (serving ?? state === "ready") return badge(health === "healthy" ? t("Healthy") : t("Running"), "good", "check");
  return serving === null && !state ? badge(t("Installed")) : badge(t("Not running"), "warn", "warning");
}

/** @param {Application} application */
export const dataBadge = ({replicated}) => replicated ? badge(t("Replicated"), "info", "shield") : badge(t("On one node"), "neutral", "disk");

/** The node keeps a pasted Compose file under a path that says nothing. @param {string} source */
export const sourceName = source => source.includes("/server.projects/") ? t("Compose file") : source;

/** @param {string} text */
export const address = text => /^https?:\/\//.test(text) ? externalLink(text, text.replace(/^https?:\/\/|\/$/g, "")) : h("code", {}, text);

/** @typedef {{code: string, parameters: Record<string, any>}} Permission */

/**
 * @type {Record<string, [icon: import("../../ui/icons.js").IconName, tone: import("../../ui/messages.js").Tone,
 *   text: (parameters: Permission["parameters"]) => string]>}
 */
const PERMISSIONS = {
  "run-functions": ["process", "neutral", ({language, memory_mb}) =>
    t("run the {} functions of all buckets that may have functions, with {} of memory in all", language, mebibytes(memory_mb))],
  "run-program": ["process", "neutral", ({memory_mb}) =>
    t("run its own files and use {} of memory", mebibytes(memory_mb))],
  "run-containers": ["process", "neutral", ({names, memory_mb}) =>
    t("run its containers ({}) and use {} of memory", names.join(", "), mebibytes(memory_mb))],
  "local-data": ["disk", "neutral", ({disk_mb}) =>
    t("store {} of data", mebibytes(disk_mb))],
  "placed-data": ["disk", "neutral", ({disk_mb, names}) =>
    t("store {} of data in a replicated volume, and run only on these nodes or zones: {}", mebibytes(disk_mb), names.join(", "))],
  "replicated-data": ["disk", "neutral", ({disk_mb}) =>
    t("store {} of data in a replicated volume, and run on any node", mebibytes(disk_mb))],
  "caches": ["disk", "neutral", ({disk_mb, names}) =>
    t("keep up to {} in caches, which are not replicated or backed up, and are emptied at each start: {}", mebibytes(disk_mb), names.join(", "))],
  "listen": ["globe", "info", ({addresses}) =>
    t("listen on {}", addresses.join(", "))],
  "forwarded-ports": ["globe", "warn", ({addresses}) =>
    t("be reached from the internet at {}, on nodes with --open-ports", addresses.join(", "))],
  "site": ["globe", "info", ({site, service, port, requires_login}) =>
    (requires_login ? t("serve the web site {} only after a login", site) : t("serve the web site {} to all visitors", site))
      + (service ? ", " + t("from the container {}", service) : "")
      + (port ? ", " + t("at its port {}", String(port)) : "")],
  "login-exempt": ["globe", "warn", ({names}) =>
    t("serve these paths without a login: {}", names.join(", "))],
  "login": ["users", "info", ({names}) =>
    t("log in the users of these groups, and learn their names and email addresses: {}", names.join(", "))],
  "login-redirects": ["link", "info", ({names}) =>
    t("receive logins at {}", names.join(", "))],
  "login-public": ["key", "info", () =>
    t("complete logins without its secret")],
  "ldap": ["users", "warn", ({names}) =>
    t("list the users of these groups with LDAP, and check their device passwords: {}", names.join(", "))],
  "tls": ["globe", "info", ({site}) =>
    t("accept TLS connections for the host names of the site {}", site)],
  "loopback-clients": ["warning", "warn", () =>
    t("see all its clients as 127.0.0.1, which many programs trust without a password")],
  "project-files": ["warning", "warn", ({names}) =>
    t("read these files beside its Compose file: {}", names.join(", "))],
  "folder": ["warning", "warn", ({path}) =>
    t("read everything in {}", path)],
  "servers": ["link", "info", ({names}) =>
    t("connect to these applications: {}", names.join(", "))],
  "buckets": ["bucket", "warn", ({names}) =>
    t("read and write these buckets, and use public ones: {}", names.join(", "))],
  "hosts": ["globe", "warn", ({names}) =>
    t("connect to these hosts: {}", names.join(", "))],
  "only-containers": ["process", "neutral", ({option, names}) =>
    t("use {} only in these containers: {}", option, names.join(", "))],
  "internet": ["globe", "warn", () =>
    t("connect to any web server on the internet and send it any data (no UDP)")],
};

/** The rights that reach beyond the application stand out. @param {Permission[]} permissions */
export const rightList = permissions => h("ul", {class: "rights"}, permissions.map(({code, parameters}) => {
  // The node may have been upgraded since this page was loaded.
  const [name, tone, text] = PERMISSIONS[code] ?? ["warning", "warn", () => code];
  return h("li", {}, emblem(name, tone), h("span", {}, text(parameters)));
}));
