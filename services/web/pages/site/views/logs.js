// The logs of this node, newest line first, with live updates.

import {address, date, h, link, live, number, size, t, table, tabs} from "../elements.js";
import {command} from "../session.js";

const changes = rows => table([t("Time"), t("Who"), t("Command"), t("Result")],
  rows.reverse().map(one => [date(one.at_ms), one.by, one.command, t(one.result)]));

const requests = rows => table([t("Time"), t("Who"), t("Address"), t("Operation"), t("Name"), t("Result"), t("Size"), "ms"],
  rows.reverse().map(one => [
    link(date(one.at_ms), "logs", {log: "request", id: one.id}), one.caller ?? "–", one.client, one.operation,
    [one.bucket, one.object].filter(Boolean).join("/"), h("span", {class: one.status >= 400 && "bad"}, one.status),
    size(one.received_bytes + one.sent_bytes), number(one.duration_us / 1000),
  ]));

const lines = rows => h("pre", {lang: "en"}, rows.reverse().join("\n"));

export default async function ({log = "changes", id}) {
  const [options, show] = {
    changes: [["--audit", "--lines", "1000"], changes],
    requests: [["--requests", "--lines", "200"], requests],
    request: [["--request", id], found => [requests([found.request].filter(Boolean)), lines(found.lines)]],
    processes: [["--lines", "300"], lines],
  }[log];
  const logs = [["changes", t("Changes")], ["requests", t("Requests")], ["processes", t("Processes")]];
  return [
    h("h1", {}, t("Logs")),
    tabs(t("Logs"), logs.map(([one, label]) => [label, address("logs", {log: one}), one === log])),
    h("section", {}, h("small", {}, h("code", {}, `trousseau logs ${options.join(" ")}`)),
      await live(2, async () => show(await command("logs", ...options)))),
  ];
}
