// The operator's first page: what is offline, whether the data is safe, what to do, the map of the homes, and the traffic.

import {codeOf, deferred, emblem, h, hint, nodeMessage, number, pageHeader, plural, relativeTime, size, stat, stats, stylesheet, translator} from "../ui.js";
import {watch} from "../ui/watch.js";
import {activity} from "./overview/activity.js";
import {findingList} from "./overview/findings.js";
import {homeMap} from "./overview/map.js";
import {isMember, loadOverview, quorumNotice} from "./overview/model.js";

const t = await translator("overview");
await stylesheet("overview");

/** @import {Child} from "../ui/dom.js" */
/** @import {Overview} from "./overview/model.js" */

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({period}) {
  const state = await watch(4, loadOverview, (overview, redraw) => {
    const findings = overview.findings.filter(({kind}) => kind !== "application-placed");
    const problems = findings.filter(({level}) => level !== "note");
    const notes = [...overview.homes.flatMap(home => home.if_lost.offline), ...findings.filter(({level}) => level === "note")];
    return [
      overview.offline.length > 0 && banner("bad", t("Offline for users"), t("As seen from {}.", overview.node), findingList(overview.offline)),
      verdict(overview, problems.length > 0 && findingList(problems)),
      quorumNotice() || overview.incomplete && hint(t("Some checks have not finished, so this page may omit problems.")),
      homeMap(overview, redraw),
      figures(overview),
      notes.length > 0 && h("section", {class: "card flush"},
        h("div", {class: "card-header"}, h("h2", {}, t("Recommendations"))), findingList(notes)),
    ];
  });
  return [pageHeader(t("Overview")), state, deferred(activity(period))];
}

/** @param {Overview} overview @returns {[import("../ui/messages.js").Tone, string]} */
function headline({state, standalone}) {
  if (state === "safe") return ["good", standalone ? t("This node is healthy") : t("Your data is safe")];
  if (state === "catching up") return ["info", t("The cluster is catching up")];
  if (state === "degraded") return ["warn", standalone ? t("This node needs attention") : t("The cluster needs attention")];
  if (state === "at risk") return ["bad", t("One failure could lose data")];
  if (state === "out of reach") return ["bad", t("Some data is unavailable")];
  return ["neutral", t("The state is not known yet")];
}

/** @param {Overview} overview @param {Child} problems */
function verdict(overview, problems) {
  const [tone, title] = headline(overview), {summary, summary_coded: coded, findings} = overview;
  const isRepeated = findings.some(finding => finding.level !== "note" && summary.startsWith(finding.what));
  const text = codeOf(coded) === "any-zone-may-fail" && tone === "good"
    ? t("Any one home can fail: no file would be lost, and the store would keep working.") : nodeMessage(summary, coded);
  return banner(tone, title, !isRepeated && text, problems);
}

/** @param {import("../ui/messages.js").Tone} tone @param {string} title @param {Child} text @param {Child} problems */
function banner(tone, title, text, problems) {
  return h("section", {class: `card flush verdict tone-${tone}`},
    h("div", {class: "verdict-header"}, emblem(tone === "good" ? "shield" : tone === "warn" || tone === "bad" ? "warning" : "refresh", tone),
      h("div", {}, h("h2", {"aria-live": "polite"}, title), text && h("p", {}, text))),
    problems);
}

/** @param {Overview} overview */
function figures({stored, copies, nodes, last_backup_ms: backupMs, findings}) {
  const members = nodes.filter(isMember), online = members.filter(node => node.online), small = (/** @type {string} */ text) => h("small", {}, text);
  const versions = [...new Set(online.map(node => node.version).filter(Boolean))];
  return stats(
    stat(t("Stored"), stored ? size(stored.bytes) : "–", stored && small(plural(stored.objects, t("{} file"), t("{} files")))),
    stat(t("Copies"), copies ? number(copies) : "–", small(t("of each file"))),
    stat(t("Nodes online"), t("{} of {}", online.length, members.length), small(t("Version {}", versions.join(", ")))),
    stat(t("Last backup"), backupMs ? relativeTime(backupMs) : findings.some(({kind}) => kind === "no-backup") ? t("Never") : "–"));
}
