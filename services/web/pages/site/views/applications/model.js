// The applications of the cluster: where each one runs, and what this node knows about it.

import {command} from "../../session.js";
import {badge, emblem, externalLink, h, nodeMessage, translator} from "../../ui.js";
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
 * @property {number} version
 * @property {string[]} sources
 * @property {string[]} rights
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
export const address = text => /^https?:\/\//.test(text) ? externalLink(text, new URL(text).host) : h("code", {}, text);

/** @type {[start: RegExp, icon: import("../../ui/icons.js").IconName, tone: import("../../ui/messages.js").Tone][]} */
const RIGHT_LOOKS = [
  [/^run /, "process", "neutral"], [/^store /, "disk", "neutral"], [/^(listen|serve|accept) /, "globe", "info"],
  [/^connect to these servers/, "link", "info"], [/^connect /, "globe", "warn"], [/^read and write/, "bucket", "warn"],
];

/** The rights that reach beyond the application stand out. @param {string[]} rights */
export const rightList = rights => h("ul", {class: "rights"}, rights.map(right => {
  const [, name = "warning", tone = "warn"] = RIGHT_LOOKS.find(([start]) => start.test(right)) ?? [];
  return h("li", {}, emblem(name, tone), nodeMessage(right));
}));
