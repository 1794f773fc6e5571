// @ts-nocheck
// The nodes of the cluster, and its layout: applied, in progress, and staged.

import {action, button, copyField, dropdown, errorMessage, field, h, nodeMessage, refresh, row, section, size, t, table} from "../elements.js";
import {command, isAdmin} from "../session.js";

const commandButton = (label, args, description) => action(label, {description, args: () => ["trousseau", ...args]});

export default async function () {
  const cells = node => [node.name, node.zone, t(node.state), node.address, node.version, isAdmin() && actions(node)];
  const headers = [t("Node"), t("Zone"), t("State"), t("Address"), t("Version"), ...isAdmin() ? [t("Actions")] : []];
  return [
    h("h1", {}, t("Cluster")),
    section(t("Nodes"), table(headers, (await command("members")).map(cells)),
      row(button(t("Refresh"), refresh), isAdmin() && [
        action(t("Invite a node"), {
          args: () => ["trousseau", "invite"],
          result: invitation => copyField(t("Run this on the new node within 24 hours"), invitation.command),
        }),
        commandButton(t("Upgrade"), ["upgrade"], t("Restarts the nodes one at a time with the installed release.")),
      ]),
      isAdmin() && h("p", {}, h("small", {},
        t("To replace a failed node: revoke it, invite and assign a new node, remove the failed node from the layout, and apply the layout.")))),
    section(t("Layout"), await layout().catch(errorMessage)),
  ];
}

const actions = ({name, draining, state}) => state !== "left" && row(
  action(t("Assign"), {
    description: t("Stages a storage role for this node."),
    fields: () => field(t("Capacity (default: the node's full capacity)"), "capacity", {required: false, placeholder: "500GB"}),
    args: ({capacity}) => ["trousseau", "layout", "assign", name, capacity && ["--capacity", capacity]],
  }),
  draining ? commandButton(t("Stop draining"), ["node", "undrain", name]) : commandButton(t("Drain"), ["node", "drain", name]),
  commandButton(t("Revoke"), ["node", "revoke", name], t("Excludes this node from the cluster immediately and permanently.")));

async function layout() {
  const {version, present, moving, staged} = await command("layout");
  if (!present) return h("p", {}, t("This is a standalone node. If its disk fails, you can recover the data only from a backup."));
  const stages = [[t("Applied"), present], [t("In progress"), moving?.to], [t("Staged"), staged?.to]].filter(([, stage]) => stage);
  const perStage = cell => stages.map(([, stage]) => cell(stage));
  const share = (stage, name) => stage.nodes.find(node => node.node === name)?.share;
  const rows = [...new Set(perStage(stage => stage.nodes.map(node => node.node)).flat())].sort().map(name => [
    name, ...perStage(stage => share(stage, name) ?? "–"),
    isAdmin() && share(stages.at(-1)[1], name) && commandButton(t("Remove"), ["layout", "remove", name]),
  ]);
  return [
    table([t("Node"), ...stages.map(([label]) => label), ...isAdmin() ? [t("Actions")] : []],
      [...rows, [t("Copies"), ...perStage(stage => stage.copies)], [t("Usable"), ...perStage(stage => size(stage.usable_bytes))]]),
    moving && h("p", {}, t("Rebalancing data. Waiting for: {}", moving.waiting_for.join(", "))),
    staged?.impossible && h("p", {class: "warn"}, nodeMessage(staged.impossible)),
    isAdmin() && row(
      staged?.to && commandButton(t("Apply"), ["layout", "apply", "--version", version]),
      staged && commandButton(t("Discard"), ["layout", "revert"]),
      action(t("Set copies"), {
        fields: () => dropdown(t("Copies"), "copies", [1, 2, 3, 5].map(count => [count, count]), present.copies),
        args: ({copies}) => ["trousseau", "layout", "copies", copies],
      })),
  ];
}
