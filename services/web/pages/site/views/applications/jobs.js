// Commands that keep running on the node, and the dialogs that start those about an application.

import {command} from "../../session.js";
import {fill, flatten, h, openAction, translator} from "../../ui.js";
import {pause} from "../overview/model.js";

const t = await translator("applications");

/** @import {Child} from "../../ui/dom.js" */
/** @typedef {{running: boolean, output?: string[], warnings?: string[], result?: any}} Job */

/**
 * Waits for the end of a command, and shows its output meanwhile.
 * @param {Job} started @param {Element} progress @param {string} [group] The noun whose `result` reports on it.
 */
export async function follow(started, progress, group = "app") {
  let job = started;
  const output = h("pre", {class: "output", lang: "en", tabindex: 0, hidden: true});
  fill(progress, h("p", {class: "waiting", role: "status"}, t("Working… This continues if you leave the page.")), output);
  try {
    while (job.running) {
      await pause(1);
      job = await command(group, "result");
      output.textContent = job.output?.join("\n") ?? "";
      output.hidden = !output.textContent;
      output.scrollTop = output.scrollHeight;
    }
    return job;
  } finally {
    fill(progress);
  }
}

/**
 * Like `openAction`, for a command whose result arrives later.
 * @param {string} label
 * @param {import("../../ui/dialogs.js").ActionOptions & {words: (values: Record<string, string>) => Child[]}} options
 */
export function openJob(label, {words, fields, ...options}) {
  const progress = h("div", {class: "stack"});
  return openAction(label, {
    ...options, fields: () => [fields?.(), progress], args: values => ["trousseau", words(values)],
    async run(values) {
      const all = flatten(words(values)).map(String);
      return follow(await command(...all), progress, all[0] === "app" ? "app" : "backup");
    },
  });
}

/** @param {string} name */
export const openBackup = name => openJob(t("Back up now"), {
  description: t("Copies {} with its data into the store. It is stopped while its data is copied.", name),
  words: () => ["app", "backup", name],
});
