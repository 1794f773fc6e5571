// The lines that processes have logged, newest first.

import {date, h, hint, translator} from "../../ui.js";

const t = await translator("logs");

const LINE = /^(\d{4}-\S+Z) ([^\s:]+): (?:(info|warning|warn|error): )?(.*)$/s;

/** @param {string[]} lines */
export function logLines(lines) {
  if (!lines.length) return hint(t("Nothing has been logged."));
  return h("div", {class: "log", lang: "en", tabindex: 0, role: "group", "aria-label": t("Log lines")}, lines.toReversed().map(line => {
    const [, time, service, level = "info", text = line] = LINE.exec(line) ?? [];
    return h("div", {}, time && [h("time", {datetime: time}, date(time)), h("b", {}, service)],
      level === "info" ? h("span", {}, text) : h("span", {class: level === "error" ? "bad" : "warn"}, `${level}: ${text}`));
  }));
}
