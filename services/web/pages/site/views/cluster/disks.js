// The disks of this node.

import {command, me} from "../../session.js";
import {action, badge, button, card, choices, emblem, h, identity, menu, nodeMessage, openDialog, row, size, stack, hint, table, translator} from "../../ui.js";
import {watch} from "../../ui/watch.js";
import {canChange, commandButton, runInstead} from "../overview/model.js";
import {usage} from "./homes.js";

const t = await translator("cluster");

/** @typedef {{name: string, model: string, bytes: number, busy: boolean, health: string, contents: string | null, fingerprint: string | null}} Drive */
/**
 * @typedef {object} Disk A row of `disk list`. A drive that stores no blocks has no `disk`.
 * @property {string | null} disk
 * @property {string | null} path
 * @property {string} state
 * @property {number | null} [capacity_bytes]
 * @property {number | null} [free_bytes]
 * @property {string | null} [problem]
 * @property {import("../../ui/node-messages.js").Coded} [problem_coded]
 * @property {Drive[]} [drives]
 */

export default function () {
  const explain = () => openDialog(t("Add a disk"), me().appliance
    ? hint(t("Connect the drive to {}. It appears in the list after a few seconds, with a button to use it.", me().node))
    : stack(hint(t("Mount the disk first. The console cannot open directories of the host.")), runInstead("trousseau disk add /mnt/disk2")));
  /** @returns {Promise<Disk[]>} */
  const load = () => command("disk", "list");
  return watch(5, load, disks => card({
    title: t("Disks of {}", me().node), description: t("Extra disks take the large files."), flush: true,
    actions: canChange() && button(t("Add a disk"), explain, {icon: "plus"}),
  }, table([t("Disk"), t("State"), t("Used"), t("Health"), t("Actions")], disks.map(disk => {
    const {path, capacity_bytes: total = null, free_bytes: free = null, drives = [], problem} = disk;
    const name = disk.disk === "data" ? t("Data directory") : path ?? drives[0]?.name ?? "";
    return [
      identity(emblem("disk"), name, drives.map(drive => [drive.model || drive.name, size(drive.bytes)].join(" · ")).join(", ")),
      [stateBadge(disk), problem && h("div", {}, h("small", {}, nodeMessage(problem, disk.problem_coded)))],
      usage(name, total === null || free === null ? null : total - free, total), row(drives.map(healthBadge)), canChange() && actions(disk, name),
    ];
  }))));
}

/** @param {Disk} disk */
function stateBadge({state, drives}) {
  if (drives?.some(drive => drive.busy)) return badge(t("Being prepared"), "info");
  /** @type {Record<string, Parameters<typeof badge>>} */
  const known = {
    active: [t("In use"), "good", "check"], draining: [t("Being emptied"), "info"], drained: [t("Empty")], failed: [t("Failed"), "bad", "error"],
    missing: [t("Missing"), "bad", "error"], unused: [t("Unused")], backups: [t("Backups"), "info"],
  };
  return badge(...known[state] ?? [t("Unknown"), "warn"]);
}

/** @param {Drive} drive */
const healthBadge = ({health}) => health === "good" ? badge(t("Good"), "good") : health === "warning" ? badge(t("Worn"), "warn", "warning")
  : health === "failing" ? badge(t("Failing"), "bad", "error") : h("small", {}, t("Not reported"));

/** @param {Disk} disk @param {string} name */
function actions({disk: id, state, drives: [drive] = []}, name) {
  if (state === "unused") return me().appliance && drive.fingerprint && !drive.busy && addButton(drive);
  if (!id || id === "data") return null;
  const isLost = state === "failed" || state === "missing";
  return menu(t("Actions for {}", name), () => [
    state === "active" && commandButton(t("Empty the disk"), ["disk", "drain", id], {icon: "upload", description: t("Moves its data to the other disks of this node, in the background.")}),
    (state === "draining" || state === "drained") && commandButton(t("Use it again"), ["disk", "drain", "--cancel", id], {icon: "play"}),
    state === "drained" && commandButton(t("Remove"), ["disk", "remove", id], {icon: "trash", description: t("The disk is empty, so no data is lost.")}),
    (isLost || state === "unknown") && commandButton(t("Reopen the disks"), ["restart", "block-store"], {icon: "refresh"}),
    isLost && commandButton(t("Give up the disk"), ["disk", "remove", id, "--accept-loss"], {
      icon: "trash", danger: true, confirm: id, description: t("Other nodes restore its data. Files that have no other copy are lost for good."),
    }),
  ], {icon: "more", iconOnly: true, kind: "quiet", small: true});
}

/** The node refuses the code if the drive's contents have changed since they were shown. @param {Drive} drive */
const addButton = ({name, contents, fingerprint}) => action(t("Erase and use"), {
  danger: true, confirm: name, description: [t("Everything on {} will be erased. It now contains:", name), " ", h("strong", {}, nodeMessage(contents ?? ""))],
  fields: () => choices(t("Use it for"), "purpose", [["", t("More space")], ["--backup", t("Backups")]]),
  args: ({purpose}) => ["trousseau", "disk", "add", name, purpose, "--erase", fingerprint],
});
