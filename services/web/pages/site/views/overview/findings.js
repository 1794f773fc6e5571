// What is unsafe, with the button that fixes it. The node's advice for the command line is folded away.

import {me} from "../../session.js";
import {button, emblem, h, linkButton, loadModule, nodeMessage, plural, translator, viewUrl} from "../../ui.js";
import {canChange, commandButton} from "./model.js";

const t = await translator("overview");

/** @import {Finding} from "./model.js" */

/** Further findings are folded away. */
const SHOWN_MAX = 4;
const SMALL = {small: true};
/** @type {[kinds: RegExp, icon: import("../../ui/icons.js").IconName][]} */
const ICONS = [
  [/backup/, "archive"], [/^(disk|drive|damaged|data-directory|older-disk)/, "disk"], [/^(application|server)/, "apps"],
  [/^(node|zone)/, "home"], [/^(layout|voters|no-quorum)/, "cluster"], [/cop(y|ies)/, "copy"], [/^certificate/, "lock"],
  [/^(public|sites|console)/, "globe"], [/^s3/, "cluster"], [/^clock/, "clock"],
];

/** @param {Finding[]} findings */
export function findingList(findings) {
  // An offline node is usually the cause of the other findings.
  const sorted = findings.toSorted((a, b) => Number(b.kind === "node-offline") - Number(a.kind === "node-offline"));
  const items = sorted.map(item), rest = items.slice(SHOWN_MAX);
  return [
    h("ul", {class: "findings"}, items.slice(0, SHOWN_MAX)),
    rest.length > 0 && h("details", {class: "more-findings"},
      h("summary", {}, plural(rest.length, t("{} more finding"), t("{} more findings"))), h("ul", {class: "findings"}, rest)),
  ];
}

/** @param {Finding} finding */
function item(finding) {
  const {level, kind} = finding, what = nodeMessage(finding.what, finding.what_coded);
  const tone = level === "note" || level === "not known yet" ? "neutral" : level === "degraded" ? "warn" : "bad";
  const advice = finding.do && h("p", {class: "advice"}, nodeMessage(finding.do, finding.do_coded)), isOffline = kind === "node-offline";
  const title = isOffline ? h("strong", {}, t("{} in {} does not answer.", finding.parameters.node, finding.parameters.zone)) : what;
  return h("li", {}, emblem(ICONS.find(([kinds]) => kinds.test(kind))?.[1] ?? "info", tone),
    h("div", {}, h("p", {}, title), isOffline || finding.do.includes("`")
      ? h("details", {}, h("summary", {}, t("What to do")), isOffline && h("p", {class: "advice"}, what), advice) : advice),
    (canChange() && fixButton(finding)) || pageLink(finding));
}

/** @param {Finding} finding */
function fixButton({kind, parameters, fix}) {
  if (kind === "no-backup") return linkButton(t("Set up a backup"), viewUrl("cluster", {tab: "backups"}), SMALL);
  if (kind === "zone-critical") return button(t("Invite a home"), async () => (await loadModule(() => import("../cluster/invite.js"))).openInvitation(), SMALL);
  if (!fix || (fix.node && fix.node !== me().node)) return null;
  const {words} = fix, name = words.slice(0, 2).join(" ");
  if (name === "node replace") {
    return button(t("Replace {}", parameters.node), async () => (await loadModule(() => import("../cluster/replace.js"))).openReplacement(parameters.node), SMALL);
  }
  if (name === "server backup") return button(t("Back up now"), async () => (await loadModule(() => import("../applications/jobs.js"))).openBackup(parameters.application), SMALL);
  /** @type {Record<string, [label: string, description: string]>} */
  const known = {
    "backup now": [t("Back up now"), t("Starts a backup to the configured target.")],
    "bucket public": [t("Make private"), t("Only keys and users with access will be able to read this bucket.")],
    "certificate renew": [t("Renew"), t("Requests a new certificate now.")],
    "restart block-store": [t("Reopen the disks"), t("Restarts the service that stores blocks, which opens all disks again.")],
    "disk drain": [t("Stop draining"), t("The disk takes new blocks again.")],
    "disk remove": [t("Remove the disk"), t("The disk is empty, so no data is lost.")],
  };
  // A change of the layout needs its preview, which is on the cluster's page.
  return known[name] && commandButton(known[name][0], words, {description: known[name][1], ...SMALL});
}

/** The page that has more about a finding. @param {Finding} finding */
function pageLink({kind, parameters: {application, node = me().node}}) {
  if (application) return linkButton(t("Open {}", application), viewUrl("application", {name: application}), SMALL);
  if (/^(layout-|node-unused|one-copy)/.test(kind)) return linkButton(t("Review the layout"), viewUrl("cluster"), SMALL);
  if (node !== me().node) return null;
  if (/^(config|settings)-unconfirmed/.test(kind)) return canChange() && linkButton(t("Review the change"), viewUrl("cluster", {tab: "configuration"}), SMALL);
  if (/^(disk-(?!encryption)|drive-)/.test(kind)) return linkButton(t("See the disks"), viewUrl("cluster", {tab: "disks"}), SMALL);
  return kind.startsWith("backup-") && linkButton(t("See the backups"), viewUrl("cluster", {tab: "backups"}), SMALL);
}
