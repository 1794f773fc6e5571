// @ts-nocheck
// The logs of this node, newest line first, with live updates.

import {date, h, link, live, number, size, t, table, tabs, viewUrl} from "../elements.js";
import {command} from "../session.js";

const changes = rows => table([t("Time"), t("User"), t("Command"), t("Result")],
  rows.reverse().map(entry => [date(entry.at_ms), entry.by, entry.command, t(entry.result)]));

const requests = rows => table([t("Time"), t("User"), t("Address"), t("Operation"), t("Name"), t("Result"), t("Size"), "ms"],
  rows.reverse().map(entry => [
    link(date(entry.at_ms), "logs", {log: "request", id: entry.id}), entry.caller ?? "–", entry.client, entry.operation,
    [entry.bucket, entry.object].filter(Boolean).join("/"), h("span", {class: entry.status >= 400 && "bad"}, entry.status),
    size(entry.received_bytes + entry.sent_bytes), number(entry.duration_us / 1000),
  ]));

const lines = rows => h("pre", {lang: "en"}, rows.reverse().join("\n"));

export default async function ({log = "changes", id}) {
  const [options, show] = {
    changes: [["--audit", "--lines", "1000"], changes],
    requests: [["--requests", "--lines", "200"], requests],
    request: [["--request", id], found => [requests([found.request].filter(Boolean)), lines(found.lines)]],
    processes: [["--lines", "300"], lines],
  }[log];
  const logs = [["changes", t("Audit log")], ["requests", t("Requests")], ["processes", t("Processes")]];
  return [
    h("h1", {}, t("Logs")),
    tabs(t("Logs"), logs.map(([name, label]) => [label, viewUrl("logs", {log: name}), name === log])),
    h("section", {class: "card"}, h("small", {}, h("code", {}, `trousseau logs ${options.join(" ")}`)),
      await live(2, async () => show(await command("logs", ...options)))),
  ];
}
