// The versions of the nodes, upgrades and restarts.

import {command, commandWithFile, hex, me, sha256} from "../../session.js";
import {action, card, codeBlock, field, h, hint, menu, nodeMessage, notice, row, steps, table, translator} from "../../ui.js";
import {watch} from "../../ui/watch.js";
import {allows, canChange, commandButton, isMember, loadOverview, nodeBadge, runInstead} from "../overview/model.js";

const t = await translator("cluster");

/** @typedef {{upgrade?: string, upgrade_pending?: boolean, rolling_restart?: string, rollout?: string, upgrade_keys?: string[]}} Status */

/** In base64, a piece fits into a signed command. */
const PIECE_BYTES = 23_040, SYSTEM_BYTES_MAX = 256 << 20;

export default function () {
  /** @returns {Promise<[import("../overview/model.js").Overview, Status]>} */
  const load = () => Promise.all([loadOverview(), command("status")]);
  return watch(3, load, ([{nodes, standalone}, status]) => [
    h("div", {class: "stack", role: "status"}, [status.upgrade, status.rollout, status.rolling_restart].map(text => text && notice("info", nodeMessage(text)))),
    h("div", {class: "columns"},
      canChange() && card({title: t("Upgrade")}, steps([
        {title: t("Install the new release"), done: status.upgrade_pending, content: installation(status, standalone)},
        {
          title: t("Start it"),
          content: [
            hint(standalone ? t("The node restarts. If the new release fails to start, the old one returns.") : t("The nodes restart one at a time, while the cluster stays available.")),
            commandButton(t("Start the upgrade"), ["cluster", "upgrade"], {description: t("Read the changelog, and make a backup first: an earlier release may refuse data that the new one has written.")}),
          ],
        },
      ])),
      card({title: t("Versions"), flush: true, actions: canChange() && restarts(standalone)},
        table([t("Node"), t("Version"), t("State")], nodes.filter(isMember).map(node => [node.node, node.version, row(nodeBadge(node))])))),
  ]);
}

/** @param {boolean} isAlone */
const restarts = isAlone => menu(t("More actions"), () => [
  commandButton(t("Restart this node"), ["restart", "--node"], {icon: "refresh", description: t("The node restarts, which takes a few seconds. Its clients wait."), after() {}}),
  !isAlone && commandButton(t("Restart all nodes"), ["restart", "--rolling"], {icon: "cluster", description: t("The nodes restart one at a time, while the cluster stays available.")}),
  me().appliance && commandButton(t("Reboot"), ["node", "reboot"], {icon: "server", danger: true, description: t("The appliance is unavailable until it has booted."), after() {}}),
]);

/** @param {Status} status @param {boolean} isAlone */
function installation({upgrade_keys: keys}, isAlone) {
  if (!me().appliance) {
    return [hint(isAlone ? t("Install the package, or replace the program file.") : t("On every node, install the package, or replace the program file.")),
      codeBlock("sudo apt install ./trousseau_VERSION_amd64.deb")];
  }
  if (!keys?.length && !allows("host")) {
    return [hint(t("The console installs only signed systems, and this appliance trusts no signing key yet.")), runInstead("ssh root@ADDRESS node install < BOOTX64.EFI")];
  }
  const progress = h("progress", {hidden: true, "aria-label": t("Upload a system")}), chooser = field(t("System file"), "file", {type: "file"}, "BOOTX64.EFI");
  return action(t("Upload a system"), {
    icon: "upload", description: t("The appliance keeps the running system, and returns to it if the new one fails."),
    fields: () => [chooser, progress], run: () => upload(/** @type {File} */ (chooser.querySelector("input")?.files?.[0]), progress),
  });
}

/** @param {File} file @param {HTMLProgressElement} progress */
async function upload(file, progress) {
  if (!file.size || file.size > SYSTEM_BYTES_MAX) throw new Error(t("This file is not a system."));
  const bytes = new Uint8Array(await file.arrayBuffer());
  Object.assign(progress, {hidden: false, max: bytes.length, value: 0});
  for (let offset = 0; offset < bytes.length; offset += PIECE_BYTES) {
    if (!progress.isConnected) throw new Error(t("The upload was cancelled."));
    await commandWithFile(btoa(String.fromCharCode(...bytes.subarray(offset, offset + PIECE_BYTES))), "install", "piece", String(offset));
    progress.value = offset;
  }
  return command("install", "complete", `sha256:${hex(await sha256(bytes))}`);
}
