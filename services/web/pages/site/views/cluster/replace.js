// Replaces a node that is lost for good: invites a new one if necessary, and then moves the data.

import {command} from "../../session.js";
import {codeOf, dropdown, field, fill, form, h, hint, nodeMessage, notice, openDialog, refresh, steps, toast, translator} from "../../ui.js";
import {watch} from "../../ui/watch.js";
import {loadOverview} from "../overview/model.js";
import {instructions, invitationFields} from "./invite.js";

const t = await translator("cluster");

/** @typedef {{new: string | null, candidates: string[], steps: string[], possible: boolean, why: string | null, why_coded?: import("../../ui/node-messages.js").Coded}} Plan */

/** @param {string} name */
export async function openReplacement(name) {
  const finish = () => {
    dialog.close();
    toast(t("{} is replaced. Its data is being copied.", name));
    refresh();
  };
  /** @param {Plan} plan */
  const render = plan => {
    if (plan.possible && !plan.steps.length) return notice("good", t("{} is replaced already.", name));
    const {candidates, why, why_coded: coded} = plan, mustChoose = codeOf(coded) === "replacement-ambiguous", isReady = plan.possible || mustChoose;
    const hasPlace = isReady || candidates.length > 0;
    const place = candidates.length ? t("Ready to take over: {}.", candidates.join(", ")) : t("The remaining nodes can take over its data.");
    return steps([
      {title: t("Find a new place for its data"), done: hasPlace, content: hasPlace ? hint(place) : invitation()},
      {
        title: t("Exclude {}, and copy its data again", name),
        content: isReady ? confirmation(name, mustChoose ? candidates : [], plan.new, finish)
          : codeOf(coded) === "replacement-needs-node" ? hint(t("Each copy needs a node of its own, so this step waits for the new one.")) : notice("warn", nodeMessage(why ?? "", coded)),
      },
    ]);
  };
  const dialog = openDialog(t("Replace {}", name), h("div", {class: "stack"},
    hint(t("If {} is only switched off or disconnected, bring it back instead: it catches up automatically.", name)),
    h("div", {"aria-live": "polite"}, await watch(3, planner(name), render))), {danger: true});
}

/** Each plan is an entry in the audit log, so a new one is made only when the cluster has changed. @param {string} name */
function planner(name) {
  /** @type {{cluster: string, plan: Plan} | undefined} */
  let last;
  return async () => {
    const {nodes, findings} = await loadOverview();
    const cluster = JSON.stringify([nodes.map(({node, online, partitions}) => [node, online, partitions]), findings.map(({kind}) => kind)]);
    if (last?.cluster !== cluster) last = {cluster, plan: await command("node", "replace", name)};
    return last.plan;
  };
}

function invitation() {
  const box = h("div", {class: "stack", "data-key": "invitation"}, form(t("Create the invitation"), {
    fields: invitationFields(), args: ({address}) => ["trousseau", "node", "invite", address && ["--address", address]],
    finish(result, {zone}) {
      fill(box, instructions(result, zone), h("p", {class: "waiting"}, t("Waiting for the new node. You can close this window.")));
      box.querySelector("input")?.focus();
    },
  }));
  return box;
}

/** @param {string} name @param {string[]} choice @param {string | null} successor @param {() => void} finish */
const confirmation = (name, choice, successor, finish) => h("div", {class: "stack", "data-key": `${successor} ${choice}`},
  hint(t("{} can never return. The other nodes rebuild its copies.", name)),
  form(t("Replace"), {
    danger: true, finish,
    fields: [
      choice.length > 0 && dropdown(t("New node"), "target", choice.map(one => [one, one])),
      field(t("Type “{}” to confirm", name), "confirmation", {pattern: name, title: name}),
    ],
    args: ({target = successor}) => ["trousseau", "node", "replace", name, target && ["--with", target], "--yes"],
  }));
