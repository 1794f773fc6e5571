// @ts-nocheck
// Problems and their remedies, the zones with their nodes, and this node's metrics history.

import {h, live, nodeMessage, number, section, size, t, tabs, viewUrl} from "../elements.js";
import {command} from "../session.js";

const PERIODS_MS = {hour: 3600e3, day: 86400e3, month: 30 * 86400e3}, STEPS = 120;

export default async function ({period = "hour"}) {
  const periods = [["hour", t("Hour")], ["day", t("Day")], ["month", t("Month")]];
  return [
    h("h1", {}, t("Status")),
    await live(5, state),
    section(t("This node"),
      tabs(t("Period"), periods.map(([name, label]) => [label, viewUrl("status", {period: name}), name === period])),
      await live(15, () => charts(period))),
  ];
}

function headline({cluster, findings = [], ready}) {
  if (!cluster) {
    const isHealthy = ready && findings.every(finding => finding.level === "note");
    return isHealthy ? ["good", t("The node is healthy")] : ["warn", t("The node needs attention")];
  }
  return {
    "safe": ["good", t("The cluster is safe")],
    "catching up": ["warn", t("The cluster is catching up")],
    "degraded": ["warn", t("The cluster is degraded")],
    "at risk": ["bad", t("One more failure could cause data loss")],
    "out of reach": ["bad", t("Some data is unavailable")],
  }[cluster.state] ?? ["warn", t("The state of the cluster is unknown")];
}

async function state() {
  const status = await command("status"), {cluster, disk} = status, [colour, title] = headline(status);
  const findings = [status.outside, ...cluster?.findings ?? status.findings ?? []].filter(Boolean);
  const nodes = cluster?.nodes ?? [{
    node: status.node, zone: status.zone, state: "alive", version: status.version,
    disk_bytes: disk.capacity_bytes, used_bytes: disk.capacity_bytes - disk.free_bytes,
  }];
  return [
    section(h("span", {class: colour}, title),
      h("p", {}, cluster ? nodeMessage(cluster.summary ?? cluster.unknown) : t("This is a standalone node. If its disk fails, you can recover the data only from a backup.")),
      status.not_ready.length > 0 && h("p", {class: "bad"}, t("Not ready: {}", status.not_ready.join(", "))),
      [status.upgrade, status.rolling_restart].map(text => text && h("p", {}, nodeMessage(text))),
      findings.map(finding => h("p", {}, h("strong", {}, nodeMessage(finding.what)), h("br", {}), nodeMessage(finding.do)))),
    h("div", {class: "tiles"}, [...new Set(nodes.map(node => node.zone))].map(zone =>
      section(t("Zone {}", zone), nodes.filter(node => node.zone === zone).map(nodeSummary), lossImpact(zone, cluster)))),
  ];
}

function nodeSummary(node) {
  return h("p", {},
    h("strong", {}, node.node), " ", h("span", {class: node.state.startsWith("alive") ? "good" : "bad"}, t(node.state)),
    " ", h("small", {}, node.version),
    node.disk_bytes > 0 && [
      h("meter", {value: node.used_bytes / node.disk_bytes, high: .9, "aria-label": t("Disk")}),
      h("small", {}, t("{} of {}", size(node.used_bytes), size(node.disk_bytes))),
    ]);
}

function lossImpact(zone, cluster) {
  const losses = cluster ? cluster.losses : {data: [zone]};
  if (losses?.data.includes(zone)) return h("span", {class: "bad"}, t("Losing this zone would cause data loss."));
  if (losses?.service.includes(zone)) return h("span", {class: "warn"}, t("Losing this zone would cause an outage."));
  return losses?.complete && h("span", {class: "good"}, t("Losing this zone would not cause data loss."));
}

async function charts(period) {
  const steps = await command("metrics", "--history", period), end = steps.at(-1)?.at_ms;
  const sum = value => steps.reduce((total, step) => total + value(step), 0);
  const chart = (title, name, format, total = sum(step => step[name])) => {
    const top = Math.max(0, ...steps.map(step => step[name])), highest = t("Peak: {}", format(top));
    const bar = step => {
      const height = step[name] / (top || 1), x = STEPS - 1 - (end - step.at_ms) / PERIODS_MS[period] * STEPS;
      return h("rect", {x, y: 1 - height, width: .85, height});
    };
    const frame = {class: "chart", viewBox: `0 0 ${STEPS} 1`, preserveAspectRatio: "none", "aria-hidden": true};
    return h("div", {}, h("small", {}, title), h("h3", {}, format(total)), h("svg", frame, steps.map(bar)), h("small", {}, highest));
  };
  const mean = sum(step => step.mean_us * step.requests) / (sum(step => step.requests) || 1);
  return h("div", {class: "tiles"},
    chart(t("Requests"), "requests", number), chart(t("Server errors"), "errors", number),
    chart(t("Mean latency"), "mean_us", us => `${number(us / 1000)} ms`, mean),
    chart(t("Received"), "received_bytes", size), chart(t("Sent"), "sent_bytes", size),
    chart(t("Disk"), "used_bytes", size, steps.at(-1)?.used_bytes ?? 0));
}
