// The result of `overview`, and the parts that all pages of the operator share.

import {command, isAdmin, me} from "../../session.js";
import {action, badge, codeBlock, h, hint, notice, stack, stylesheet, translator} from "../../ui.js";

const t = await translator("overview");
await stylesheet("system");

/** @import {Child} from "../../ui/dom.js" */
/** @import {Coded} from "../../ui/node-messages.js" */
/**
 * @typedef {object} Finding
 * @property {"note" | "not known yet" | "degraded" | "at risk" | "out of reach"} level
 * @property {string} what
 * @property {Coded} what_coded
 * @property {string} do
 * @property {Coded} do_coded
 * @property {string} kind
 * @property {Record<string, string>} parameters
 * @property {{words: string[], node: string | null} | null} fix
 */
/**
 * @typedef {object} Outcome What the loss of a home would cause.
 * @property {"safe" | "lost" | "unknown"} data
 * @property {"works" | "stops" | "unknown"} store
 * @property {"work" | "stop" | "unknown" | null} sites
 * @property {"works" | "stops" | "unknown" | null} console
 * @property {"work" | "stop" | "unknown" | null} backups
 * @property {Finding[]} offline What only this home provides.
 * @property {{name: string, outcome: "restarts" | "stops" | "lost", nodes: string[]}[]} applications
 */
/** @typedef {{zone: string, online: boolean, nodes: string[], applications: string[], if_lost: Outcome}} Home */
/**
 * @typedef {object} ClusterNode
 * @property {string} node
 * @property {string} zone
 * @property {string} state
 * @property {boolean} online
 * @property {string | null} address
 * @property {string | null} version
 * @property {number | null} disk_bytes
 * @property {number | null} used_bytes
 * @property {number | null} partitions
 */
/** @typedef {{to: string, path: "direct" | "reverse" | "relayed" | "none", relay: string | null, round_trip_ms: number | null}} Link */
/** @typedef {{name: string, node: string | null, zone: string | null, replicated: boolean, serving: boolean | null, can_restart_on: string[]}} Placement */
/**
 * @typedef {object} Overview
 * @property {string} node
 * @property {string} state
 * @property {string} summary
 * @property {Coded} summary_coded
 * @property {boolean} standalone
 * @property {number | null} copies
 * @property {{buckets: number, objects: number, bytes: number} | null} stored
 * @property {number | null} last_backup_ms
 * @property {Home[]} homes
 * @property {ClusterNode[]} nodes
 * @property {Link[]} links
 * @property {Placement[]} applications
 * @property {Finding[]} offline
 * @property {boolean} incomplete
 * @property {Finding[]} findings
 */

/** Also updates the session, so that buttons disappear with the quorum, and return with it. */
export async function loadOverview() {
  /** @type {Overview} */
  const overview = await command("overview");
  me().quorum = !overview.findings.some(({kind}) => kind === "no-quorum");
  return overview;
}

/** Whether the user can run commands that change something. Without a quorum, nobody can. */
export const canChange = () => isAdmin() && me().quorum;

/** Whether `console.allow` has this permission. @param {string} permission */
export const allows = permission => me().allow.includes(permission);

/** @param {ClusterNode} node */
export const isMember = ({state}) => state !== "left" && state !== "revoked";

/** An `action` without fields. @param {string} label @param {Child[]} words @param {Parameters<typeof action>[1]} options */
export const commandButton = (label, words, options) => action(label, {args: () => ["trousseau", words], ...options});

/** @param {ClusterNode} node */
export function nodeBadge({online, state}) {
  if (online) return badge(t("Online"), "good", "check");
  if (state === "left" || state === "revoked") return badge(state === "left" ? t("Removed") : t("Revoked"));
  return badge(t("Offline"), "bad", "error");
}

export const quorumNotice = () => !me().quorum
  && notice("bad", t("This node cannot reach a majority of the cluster. You can see its state, but change nothing until more homes are back."));

/** A command that the console cannot run. @param {string} text */
export const runInstead = text => stack(hint(t("Run this on {}, in a terminal or over ssh:", me().node)), codeBlock(text));

/** Says how to give the console a permission. @param {string} permission */
export const howToAllow = permission => h("div", {class: "stack"},
  hint(t("To do it in the console, run this once on {}. It applies to all administrators and root keys.", me().node)),
  codeBlock(`trousseau config set console.allow+=${permission}`));

/** @param {number} seconds @returns {Promise<unknown>} */
export const pause = seconds => new Promise(done => { setTimeout(done, seconds * 1000); });
