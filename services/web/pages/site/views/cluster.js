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
          result: invitation => copyField(t("Run this on the new node, within a day"), invitation.command),
        }),
        commandButton(t("Upgrade"), ["upgrade"], t("Starts the installed program on all nodes, one after the other.")),
      ]),
      isAdmin() && h("p", {}, h("small", {},
        t("To replace a dead node: revoke it, invite a new one and assign it, remove the dead one from the layout, and apply.")))),
    section(t("Layout"), await layout().catch(errorMessage)),
  ];
}

const actions = ({name, draining, state}) => state !== "left" && row(
  action(t("Assign"), {
    description: t("Stages that this node keeps data."),
    fields: () => field(t("Capacity (empty: all that it offers)"), "capacity", {required: false, placeholder: "500GB"}),
    args: ({capacity}) => ["trousseau", "layout", "assign", name, capacity && ["--capacity", capacity]],
  }),
  draining ? commandButton(t("End draining"), ["node", "undrain", name]) : commandButton(t("Drain"), ["node", "drain", name]),
  commandButton(t("Revoke"), ["node", "revoke", name], t("Excludes this node immediately and permanently.")));

async function layout() {
  const {version, present, moving, staged} = await command("layout");
  if (!present) return h("p", {}, t("It is alone: only a backup outlives its disk."));
  const stages = [[t("Applied"), present], [t("Under way"), moving?.to], [t("Staged"), staged?.to]].filter(([, stage]) => stage);
  const perStage = cell => stages.map(([, stage]) => cell(stage));
  const share = (stage, name) => stage.nodes.find(node => node.node === name)?.share;
  const rows = [...new Set(perStage(stage => stage.nodes.map(node => node.node)).flat())].sort().map(name => [
    name, ...perStage(stage => share(stage, name) ?? "–"),
    isAdmin() && share(stages.at(-1)[1], name) && commandButton(t("Remove"), ["layout", "remove", name]),
  ]);
  return [
    table([t("Node"), ...stages.map(([label]) => label), ...isAdmin() ? [t("Actions")] : []],
      [...rows, [t("Copies"), ...perStage(stage => stage.copies)], [t("Usable"), ...perStage(stage => size(stage.usable_bytes))]]),
    moving && h("p", {}, t("Data moves. Not done: {}", moving.waiting_for.join(", "))),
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
