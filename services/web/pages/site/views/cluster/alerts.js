// The receivers of alerts, and what was sent to them.

import {command, me} from "../../session.js";
import {button, card, emblem, emptyState, field, h, identity, table, translator} from "../../ui.js";
import {watch} from "../../ui/watch.js";
import {logLines} from "../logs/lines.js";
import {findingList} from "../overview/findings.js";
import {allows, canChange, commandButton} from "../overview/model.js";
import {openChange, openInstead} from "./change.js";

const t = await translator("cluster");

export default function () {
  /** @returns {Promise<{receivers: string[], findings: import("../overview/model.js").Finding[], log: string[]}>} */
  const load = () => command("alerts", "show");
  return watch(3, load, ({receivers, findings, log}) => {
    const add = (/** @type {"primary" | undefined} */ kind) => canChange() && button(t("Add a receiver"), openReceiver, {icon: "plus", kind});
    if (!receivers.length) {
      return card({}, emptyState("bell", t("{} sends no alerts", me().node),
        t("Get an email or a chat message when a home goes offline, a disk fails or a backup is overdue."), add("primary")));
    }
    const test = canChange() && commandButton(t("Send a test"), ["alerts", "test"], {icon: "bell", description: t("All receivers get a test alert within 10 seconds.")});
    const remove = (/** @type {string} */ name) => button(t("Remove"), () => openChange(t("Remove {}", name), {
      description: t("It gets no more alerts. Its webhook stays, because buckets may send events to it."), words: () => ["set", `alerts-=${name}`],
    }));
    return [
      card({title: t("Receivers"), description: t("Set them on several nodes, so that one can report that another is down."), flush: true, actions: [test, add(undefined)]},
        table([t("Name"), t("Actions")], receivers.map(name => [identity(emblem("bell"), name), canChange() && remove(name)]))),
      card({title: t("Deliveries"), flush: true}, logLines(log)),
      findings.length > 0 && card({title: t("Current alerts"), flush: true}, findingList(findings)),
    ];
  });
}

const openReceiver = () => !allows("destinations")
  ? openInstead(t("Add a receiver"), "set webhooks.phone=https://hooks.example.org/TOKEN alerts+=phone", "destinations")
  : openChange(t("Add a receiver"), {
    fields: [
      field(t("Name"), "name", {pattern: "[a-z0-9\\-]+", placeholder: "phone"}),
      field(t("Address"), "url", {pattern: "(https?|smtps?)://.+", placeholder: "https://hooks.example.org/…"},
        [t("The webhook of a chat, or a mail relay with a recipient:"), " ", h("code", {}, "smtps://USER:PASSWORD@HOST/me@example.org")]),
    ],
    words: ({name, url}) => ["set", `webhooks.${name}=${url}`, `alerts+=${name}`],
  });
