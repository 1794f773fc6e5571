// The list of applications.

import {command} from "../session.js";
import {avatar, card, emptyState, h, identity, link, linkButton, pageHeader, size, table, translator, viewUrl} from "../ui.js";
import {watch} from "../ui/watch.js";
import {address, dataBadge, loadApplications, sourceName, stateBadge} from "./applications/model.js";
import {canChange, quorumNotice} from "./overview/model.js";

const t = await translator("applications");

export default async function () {
  const install = canChange() && linkButton(t("Install an application"), viewUrl("install"), {icon: "plus", kind: "primary"});
  // The last command may have failed; its dialog has said so.
  const load = async () => ({...await loadApplications(), job: canChange() && await command("server", "result").catch(() => null)});
  return [
    pageHeader(t("Applications"), {description: t("Wikis, chats and databases, each in a sandbox with only the rights that you grant."), actions: install}),
    quorumNotice(),
    await watch(5, load, ({overview, applications, job}) => [
      h("div", {role: "status"}, job?.running && h("p", {class: "waiting"}, t("A command is running:"), h("code", {lang: "en"}, job.output.at(-1)))),
      card({flush: true}, table([t("Name"), t("State"), t("Runs on"), t("Data"), t("Address"), t("Memory")], applications.map(one => {
        const {name, node, details} = one, memory = node === overview.node && details?.memory_kb;
        return [
          identity(avatar(name), link(name, "application", {name, node: one.replicated ? "" : node ?? ""}), details?.recipe ?? details?.sources.map(sourceName).join(", ")),
          stateBadge(one, overview), node ?? "–", dataBadge(one), details?.addresses[0] && address(details.addresses[0]), memory ? size(memory * 1024) : "",
        ];
      }), emptyState("apps", t("No applications yet"),
        t("Install one from a recipe, a Compose file or a container image. With three homes, it restarts elsewhere if its home fails.")))),
    ]),
  ];
}
