// The nodes in their homes, and the layout: applied, in progress and staged.

import {command} from "../../session.js";
import {
  action, badge, button, card, dropdown, emblem, emptyState, field, h, hint, identity, menu, messageOf, meter, nodeMessage, notice, plural, row, size, sizeLimit, sizePart,
  styled, table, translator,
} from "../../ui.js";
import {watch} from "../../ui/watch.js";
import {canChange, commandButton, isMember, loadOverview, nodeBadge} from "../overview/model.js";
import {openReplacement} from "./replace.js";

const t = await translator("cluster");

/** @import {ClusterNode} from "../overview/model.js" */
/** @typedef {{copies: number, usable_bytes: number, nodes: {node: string, share: string, partitions: number}[]}} Arrangement */
/**
 * @typedef {object} Layout A single node has none of these fields.
 * @property {number} [version]
 * @property {Arrangement} [present]
 * @property {{to: Arrangement, waiting_for: string[], progress?: {bytes: number | null}[]}} [moving]
 * @property {{to?: Arrangement, impossible?: string}} [staged]
 * @property {string} [error] Why the layout is not known.
 * @property {import("../../ui/node-messages.js").Coded} [coded]
 */

export default function () {
  /** @returns {Promise<[import("../overview/model.js").Overview, {name: string, draining: boolean}[], Layout]>} */
  const load = () => Promise.all([loadOverview(), command("members"), command("layout").catch(error => ({error: messageOf(error), coded: error.coded}))]);
  return watch(4, load, ([overview, members, layout]) => {
    const newest = layout.staged?.to ?? layout.moving?.to ?? layout.present;
    const stores = (/** @type {ClusterNode} */ {node}) => Boolean(newest?.nodes.some(one => one.node === node));
    const nodes = overview.nodes.filter(node => isMember(node) || stores(node));
    return [
      card({title: t("Nodes"), description: t("A node is a computer. The nodes of one home, which commands call a zone, can fail together."), flush: true},
        table([t("Node"), t("State"), t("Disk"), t("Version"), t("Actions")], nodes.map(node => {
          const isDraining = members.some(one => one.name === node.node && one.draining);
          return [
            identity(emblem("home", node.online ? "info" : "bad"), node.node, [node.zone, node.address].filter(Boolean).join(" · ")),
            row(nodeBadge(node), isDraining && badge(t("Maintenance"), "warn")),
            node.online && usage(node.node, node.used_bytes, node.disk_bytes), node.version,
            canChange() && newest && actions(node, stores(node), isDraining, node.node === overview.node),
          ];
        }))),
      layoutCard(layout),
    ];
  });
}

/** @param {string} name @param {number | null} used @param {number | null} total */
export const usage = (name, used, total) => used !== null && total
  ? h("div", {class: "usage"}, meter(name, used, total), h("small", {}, t("{} of {}", sizePart(used, total), sizeLimit(total)))) : null;

/** @param {ClusterNode} node @param {boolean} stores @param {boolean} isDraining @param {boolean} isOwn */
function actions(node, stores, isDraining, isOwn) {
  const name = node.node, assign = (/** @type {string} */ label, /** @type {"disk" | undefined} */ icon) => action(label, {
    icon, description: t("Prepares a change of the layout. Nothing moves until you apply it."),
    fields: () => field(t("Capacity (empty: the whole disk)"), "capacity", {required: false, placeholder: "500GB"}),
    args: ({capacity}) => ["trousseau", "layout", "assign", name, capacity && ["--capacity", capacity]],
  });
  return row(
    !node.online ? button(t("Replace"), () => openReplacement(name)) : !stores && assign(t("Store data here"), undefined),
    menu(t("Actions for {}", name), () => [
      stores && isMember(node) && assign(t("Set the capacity"), "disk"),
      stores && commandButton(t("Stop storing data"), ["layout", "remove", name], {icon: "close", description: t("Prepares a change of the layout. Nothing moves until you apply it.")}),
      isMember(node) && [
        isDraining ? commandButton(t("End maintenance"), ["node", "undrain", name], {icon: "play"})
          : commandButton(t("Start maintenance"), ["node", "drain", name], {icon: "pause", description: t("Moves its applications and its leadership to other nodes. Its data stays.")}),
        !stores && commandButton(t("Remove"), ["node", "remove", name], {icon: "logOut", danger: true, description: t("The node leaves the cluster. It can join again with a new invitation.")}),
        !isOwn && commandButton(t("Revoke"), ["node", "revoke", name], {
          icon: "trash", danger: true, confirm: name, description: t("Excludes this node immediately and permanently, for example because it was stolen."),
        }),
      ],
    ], {icon: "more", iconOnly: true, kind: "quiet", small: true}));
}

/** @param {Layout} layout */
function layoutCard({version, present, moving, staged, error, coded}) {
  if (error) return card({title: t("Layout")}, hint(nodeMessage(error, coded)));
  if (!present) return card({}, emptyState("cluster", t("This node is alone"), t("Invite friends to keep copies in their homes. With three homes, any one can fail without loss or downtime.")));
  /** @type {[string, Arrangement | undefined][]} */
  const candidates = [[t("Now"), present], [t("After the move"), moving?.to], [t("Staged"), staged?.to]];
  const stages = candidates.flatMap(([label, stage]) => stage ? [{label, ...stage}] : []);
  const names = [...new Set(stages.flatMap(stage => stage.nodes.map(({node}) => node)))].sort();
  const left = moving?.progress?.reduce((sum, {bytes}) => sum + (bytes ?? 0), 0);
  const copies = canChange() && action(t("Set copies"), {
    small: true, description: t("Each copy needs a node of its own. Three copies survive the loss of a home without downtime."),
    fields: () => dropdown(t("Copies"), "copies", [1, 2, 3, 5].map(count => [count, plural(count, t("{} copy"), t("{} copies"))]), stages.at(-1)?.copies),
    args: values => ["trousseau", "layout", "copies", values.copies],
  });
  return card({title: t("Layout"), description: t("The share of all copies that each node stores."), actions: copies, flush: true},
    stages.map(stage => shares(stage, names)),
    moving && h("p", {class: "inset waiting"}, t("Moving data. Waiting for: {}.", moving.waiting_for.join(", ")), left ? ` ${t("{} left.", size(left))}` : ""),
    staged && h("div", {class: "inset", "data-version": version},
      notice(staged.to ? "info" : "warn", staged.impossible ? nodeMessage(staged.impossible) : t("The staged layout is not applied yet."), canChange() && [
        commandButton(t("Discard"), ["layout", "revert"], {small: true}),
        staged.to && commandButton(t("Apply"), ["layout", "apply", "--version", version], {small: true, description: t("The data moves in the background, and stays available.")}),
      ])));
}

/** A bar with one part for each node. @param {Arrangement & {label: string}} stage @param {string[]} names All nodes, which decide the colours. */
function shares({label, copies, usable_bytes, nodes}, names) {
  const parts = nodes.toSorted((a, b) => a.node.localeCompare(b.node));
  const hue = (/** @type {string} */ name) => ({"--hue": 170 + 67 * names.indexOf(name)});
  return h("div", {class: "inset shares"},
    row(h("h3", {}, label), h("small", {}, plural(copies, t("{} copy"), t("{} copies")), " · ", t("{} usable", sizeLimit(usable_bytes)))),
    h("div", {class: "share-bar"}, parts.map(({node, partitions}) => partitions > 0 && styled(h("div", {}), {...hue(node), "flex-grow": partitions}))),
    h("ul", {}, parts.map(({node, share}) => styled(h("li", {}, node, " ", h("small", {}, share)), hue(node)))));
}
