// Changes node.toml: a form, the preview of the change, and the wait for the node.

import {command} from "../../session.js";
import {
  button, commandLine, facts, fill, flatten, form, h, hint, navigate, nodeMessage, notice, openDialog, refresh, shellCommand, stack, toast, translator,
} from "../../ui.js";
import {howToAllow, pause, runInstead} from "../overview/model.js";

const t = await translator("cluster");

/** @import {Child} from "../../ui/dom.js" */
/** @typedef {{state: string, restarts_node: boolean} & Record<"changes" | "notes" | "restarts" | "starts" | "stops", string[]>} Change */

/** A wrong value of these keys can make the node or its console unreachable. */
const RISKY = /^(network|ssh|trusted_proxies|(console|s3)\.url|\w+\.listen|cluster\.(mesh|gossip))\b/;
const SECRET = /^(webhooks\.[^=]+|dns\.(url|\w*key)|[\w.]*(secret|secret_key|passphrase|password|token|hmac_key))=.*/s;
const CONFIRM_WITHIN = "3m", RESTART_WAIT_S = 200;

/** @param {string[]} words */
const shown = words => ["trousseau", "config", ...words.map(word => word.replace(SECRET, "$1=…"))];

/** The name of the settings that come from the same place as this one. @param {string} word */
const groupOf = word => word.replace(/[+-]?=.*/s, "").replace(/^(backup|dns|oidc)\..*/, "$1");

/** A setting that comes from the cluster is changed there. @param {string[]} words */
async function withScope(words) {
  const inherited = Object.keys((await command("config", "show")).cluster ?? {}).map(groupOf);
  return words.slice(1).some(word => inherited.includes(groupOf(word))) ? [...words, "--cluster"] : words;
}

/**
 * @param {string} title
 * @param {{description?: Child, fields?: Child, words: (values: Record<string, string>) => Child[]}} options `words` follow `config`.
 */
export function openChange(title, {description, fields, words}) {
  const wordsOf = (/** @type {Record<string, string>} */ values) => flatten(words(values)).map(String), second = h("div", {class: "stack", hidden: true, tabindex: -1});
  const show = (/** @type {HTMLElement} */ step) => {
    for (const one of [first, second]) one.hidden = one !== step;
    (step.querySelector("input") ?? step).focus();
  };
  const first = stack(description && hint(description), form(t("Review the change"), {
    fields, buttons: button(t("Cancel"), () => dialog.close()),
    async run(values) {
      const scoped = await withScope(wordsOf(values));
      return {scoped, change: await command("config", ...scoped, "--dry-run")};
    },
    finish({scoped, change}) {
      fill(second, review(change, scoped, button(t("Back"), () => show(first)), () => dialog.close()));
      show(second);
    },
  }));
  const dialog = openDialog(title, [first, second]);
  first.querySelector("input")?.focus();
}

/** @param {Change} change @param {string[]} words @param {Child} back @param {() => void} close */
function review({changes, notes, restarts_node, restarts, starts, stops}, words, back, close) {
  if (!changes.length) return [notice("info", t("This changes nothing.")), h("div", {class: "form-buttons"}, back)];
  const isRisky = words.slice(1).some(word => RISKY.test(word)), all = isRisky ? [...words, "--confirm-within", CONFIRM_WITHIN] : words;
  const progress = h("div", {role: "status"});
  /** @param {string} label @param {string[]} names @returns {[string, string] | false} */
  const affected = (label, names) => names.length > 0 && [label, names.join(", ")];
  return [
    h("pre", {class: "output", tabindex: 0}, changes.join("\n")),
    !restarts_node && facts([affected(t("Restarts"), restarts), affected(t("Starts"), starts), affected(t("Stops"), stops)]),
    notes.map(note => hint(nodeMessage(note))),
    words.includes("--cluster") && notice("info", t("This changes all nodes of the cluster.")),
    restarts_node && notice("info", t("The node restarts, which takes a few seconds. Its clients wait.")),
    isRisky && notice("warn", t("This change could lock you out. The node undoes it after 3 minutes, unless you confirm it in the console at its new address.")),
    form(t("Apply"), {
      fields: [commandLine(shellCommand(shown(all))), progress], buttons: back,
      async run() {
        const started = await command("status"), {state} = await command("config", ...all);
        if (!restarts_node) return state;
        fill(progress, h("p", {class: "waiting"}, t("Waiting for the node to restart…")));
        await waitForRestart(started.services[0].pid, started.uptime_ms).finally(() => fill(progress));
        return state;
      },
      finish(state) {
        close();
        if (state === "unconfirmed" || isRisky) navigate("cluster", {tab: "configuration"});
        else toast(t("The configuration is changed"));
        refresh();
      },
    }),
  ];
}

/** @param {number} pid @param {number} uptimeMs The process of init, and its uptime, before the restart. */
async function waitForRestart(pid, uptimeMs) {
  for (const until = Date.now() + RESTART_WAIT_S * 1000; Date.now() < until;) {
    await pause(1);
    const status = await command("status").catch(() => null);
    if (status?.ready && (status.services[0].pid !== pid || status.uptime_ms < uptimeMs)) return;
  }
  throw new Error(t("The node has not come back at this address."));
}

/** For a change that `console.allow` forbids. @param {string} title @param {string} example @param {string} [permission] */
export const openInstead = (title, example, permission) =>
  openDialog(title, stack(runInstead(`trousseau config ${example}`), permission && howToAllow(permission)));
