// The charts of this node's history.

import {command, me} from "../../session.js";
import {card, emptyState, h, number, size, tabs, translator, viewUrl} from "../../ui.js";
import {chart} from "../../ui/chart.js";
import {watch} from "../../ui/watch.js";

const t = await translator("overview");

/** @typedef {Record<"at_ms" | "requests" | "errors" | "received_bytes" | "sent_bytes" | "used_bytes" | "mean_us", number>} Step Without requests, `mean_us` is null. */

const PERIODS_MS = new Map([["hour", 3600e3], ["day", 86400e3], ["month", 30 * 86400e3]]), STEPS = 120;

/** @param {string} [wanted] */
export async function activity(wanted = "") {
  const period = PERIODS_MS.has(wanted) ? wanted : "hour", periods = [["hour", t("Hour")], ["day", t("Day")], ["month", t("Month")]];
  const choice = tabs(t("Period"), periods.map(([name, label]) => [label, viewUrl("overview", {period: name}), name === period]), "segments");
  return card({title: t("Activity"), description: t("Requests to S3 and web sites on {}.", me().node), actions: choice},
    await watch(15, () => command("metrics", "--history", period), steps => charts(steps, PERIODS_MS.get(period) ?? 0)));
}

/** @param {Step[]} steps @param {number} spanMs */
function charts(steps, spanMs) {
  const last = steps.at(-1), toMs = last?.at_ms ?? Date.now(), range = {fromMs: toMs - spanMs, toMs, stepMs: spanMs / STEPS};
  const sum = (/** @type {(step: Step) => number} */ value) => steps.reduce((total, step) => total + value(step), 0);
  /** @param {keyof Step} name @returns {[number, number][]} */
  const points = name => steps.filter(step => step[name] !== null).map(step => [step.at_ms, step[name]]);
  /** @param {string} title @param {keyof Step} name @param {typeof number} format @param {import("../../ui/messages.js").Tone} [tone] */
  const bars = (title, name, format, tone) =>
    chart({title, summary: format(sum(step => step[name])), points: points(name), format, kind: "bars", bytes: format === size, tone, ...range});
  const milliseconds = (/** @type {number} */ value) => `${number(value)}\u00a0ms`, requests = sum(step => step.requests);
  if (!requests) return emptyState("activity", t("No requests in this period"), t("Charts appear here when people use your files and sites."));
  return h("div", {class: "charts"},
    bars(t("Requests"), "requests", number), bars(t("Received"), "received_bytes", size), bars(t("Sent"), "sent_bytes", size),
    bars(t("Server errors"), "errors", number, "bad"),
    chart({
      title: t("Mean latency"), summary: milliseconds(sum(step => step.mean_us * step.requests) / requests / 1000),
      points: points("mean_us").map(([time, us]) => [time, us / 1000]), format: milliseconds, ...range,
    }),
    chart({title: t("Used disk space"), summary: last ? size(last.used_bytes) : "–", points: points("used_bytes"), format: size, bytes: true, ...range}));
}
