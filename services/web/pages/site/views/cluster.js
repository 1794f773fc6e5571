// The nodes of the cluster, and its layout: applied, in progress, and staged.

import {action, button, choice, field, h, problem, refresh, row, section, sentence, size, t, table, toCopy} from "../elements.js";
import {command, isAdmin} from "../session.js";

const order = (label, words, about) => action(label, {about, words: () => ["trousseau", ...words]});

export default async function () {
  const cells = node => [node.name, node.zone, t(node.state), node.address, node.version, isAdmin() && actions(node)];
  const heads = [t("Node"), t("Zone"), t("State"), t("Address"), t("Version"), ...isAdmin() ? [t("Actions")] : []];
  return [
    h("h1", {}, t("Cluster")),
    section(t("Nodes"), table(heads, (await command("members")).map(cells)),
      row(button(t("Refresh"), refresh), isAdmin() && [
        action(t("Invite a node"), {
          words: () => ["trousseau", "invite"],
          result: invitation => toCopy(t("Run this on the new node, within a day"), invitation.command),
        }),
        order(t("Upgrade"), ["upgrade"], t("Starts the installed program on all nodes, one after the other.")),
      ]),
      isAdmin() && h("p", {}, h("small", {},
        t("To replace a dead node: revoke it, invite a new one and assign it, remove the dead one from the layout, and apply.")))),
    section(t("Layout"), await layout().catch(problem)),
  ];
}

const actions = ({name, draining, state}) => state !== "left" && row(
  action(t("Assign"), {
    about: t("Stages that this node keeps data."),
    fields: () => field(t("Capacity (empty: all that it offers)"), "capacity", {required: false, placeholder: "500GB"}),
    words: ({capacity}) => ["trousseau", "layout", "assign", name, capacity && ["--capacity", capacity]],
  }),
  draining ? order(t("End draining"), ["node", "undrain", name]) : order(t("Drain"), ["node", "drain", name]),
  order(t("Revoke"), ["node", "revoke", name], t("Excludes this node immediately and permanently.")));

async function layout() {
  const {version, present, moving, staged} = await command("layout");
  if (!present) return h("p", {}, t("It is alone: only a backup outlives its disk."));
  const stages = [[t("Applied"), present], [t("Under way"), moving?.to], [t("Staged"), staged?.to]].filter(([, one]) => one);
  const across = cell => stages.map(([, one]) => cell(one));
  const share = (one, name) => one.nodes.find(node => node.node === name)?.share;
  const rows = [...new Set(across(one => one.nodes.map(node => node.node)).flat())].sort().map(name => [
    name, ...across(one => share(one, name) ?? "–"),
    isAdmin() && share(stages.at(-1)[1], name) && order(t("Remove"), ["layout", "remove", name]),
  ]);
  return [
    table([t("Node"), ...stages.map(([label]) => label), ...isAdmin() ? [t("Actions")] : []],
      [...rows, [t("Copies"), ...across(one => one.copies)], [t("Usable"), ...across(one => size(one.usable_bytes))]]),
    moving && h("p", {}, t("Data moves. Not done: {}", moving.waiting_for.join(", "))),
    staged?.impossible && h("p", {class: "warn"}, sentence(staged.impossible)),
    isAdmin() && row(
      staged?.to && order(t("Apply"), ["layout", "apply", "--version", version]),
      staged && order(t("Discard"), ["layout", "revert"]),
      action(t("Set copies"), {
        fields: () => choice(t("Copies"), "copies", [1, 2, 3, 5].map(count => [count, count]), present.copies),
        words: ({copies}) => ["trousseau", "layout", "copies", copies],
      })),
  ];
}
