// The logs of this node, newest first, with live updates.

import {command, me} from "../session.js";
import {
  badge, card, commandLine, date, emptyState, fold, h, icon, link, navigate, number, pageHeader, remember, shellCommand, size, stylesheet, table, tabs,
  translator, viewUrl,
} from "../ui.js";
import {watch} from "../ui/watch.js";
import {logLines} from "./logs/lines.js";

const t = await translator("logs");
await stylesheet("system");

/** @typedef {{at_ms: number, by: string, command: string, result: string}} Change */
/**
 * @typedef {Record<"id" | "client" | "operation", string> & Record<"caller" | "bucket" | "object", string | null>
 *   & Record<"at_ms" | "status" | "received_bytes" | "sent_bytes" | "duration_us", number>} Request
 */

/** The search looks at all loaded entries, and at most this many are shown. */
const LOADED = "1000", SHOWN_MAX = 200;

/** @param {number} ms */
const time = ms => h("time", {}, date(ms));

/** The access key and the address follow the name, in small print. @param {string} text */
function author(text) {
  const [name, details] = text.split(/ (?=\(|from )(.*)/s);
  return [name, details && h("div", {}, h("small", {}, details))];
}

/** @param {Change[]} entries */
function changes(entries) {
  const outcome = (/** @type {string} */ result) => result === "done" ? badge(t("Done"), "good")
    : result === "denied" ? badge(t("Denied"), "bad") : result === "failed" ? badge(t("Failed"), "warn") : badge(result);
  return table([t("Command"), t("User"), t("Time"), t("Result")],
    entries.toReversed().map(entry => [h("code", {}, entry.command), author(entry.by), time(entry.at_ms), outcome(entry.result)]),
    emptyState("history", t("No changes yet"), t("Each command that changes something on this node is recorded here.")));
}

/** A browser never signs the preflight that precedes its request. @param {Request} entry */
const caller = entry => entry.caller ?? (entry.operation === "CorsPreflight" ? t("browser check, no access to data") : t("anonymous"));

/** @param {Request[]} entries */
const requests = entries => table([t("Request"), t("User"), t("Time"), t("Result"), t("Size"), t("Duration")], entries.toReversed().map(entry => [
  [link(entry.operation, "logs", {log: "request", id: entry.id}), h("div", {}, h("small", {}, [entry.bucket, entry.object].filter(Boolean).join("/")))],
  [caller(entry), h("small", {}, ` · ${entry.client}`)], time(entry.at_ms),
  badge(entry.status, entry.status >= 500 ? "bad" : entry.status >= 400 ? "warn" : "good"),
  h("span", {class: "figure"}, size(entry.received_bytes + entry.sent_bytes)), h("span", {class: "figure"}, `${number(entry.duration_us / 1000)} ms`),
]), emptyState("activity", t("No requests yet"), t("The last requests to S3 and web sites appear here.")));

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({log, id = "", service, q = ""}) {
  const kind = ["requests", "request", "processes"].includes(log) ? log : "changes";
  const names = [["changes", t("Audit log")], ["requests", t("Requests")], ["processes", t("Process logs")]];
  const top = [
    pageHeader(t("Logs"), {description: t("What has happened on {}, newest first.", me().node)}),
    tabs(t("Logs"), names.map(([name, label]) => [label, viewUrl("logs", {log: name}), name.startsWith(kind)])),
  ];
  if (kind === "request") {
    const {request, lines} = await command("logs", "--request", id);
    return [top, card({title: t("Request {}", id), flush: true}, h("div", {class: "log-table"}, request && requests([request])), logLines(lines))];
  }
  const words = ["logs", ...kind === "changes" ? ["--audit"] : kind === "requests" ? ["--requests"] : service ? ["--service", service] : [], "--lines", LOADED];
  const show = /** @type {(entries: any[]) => import("../ui/dom.js").Child} */ (kind === "changes" ? changes : kind === "requests" ? requests : logLines);
  const search = h("input", {type: "search", value: q, placeholder: t("Search"), "aria-label": t("Search"), oninput() {
    remember({q: search.value});
    list.redraw();
  }});
  const paused = h("input", {type: "checkbox"});
  /** @type {unknown[]} */
  let loaded = [];
  const list = await watch(2, async () => loaded = paused.checked ? loaded : await command(...words), entries => {
    const text = search.value.trim();
    const found = loaded.filter(entry => fold(typeof entry === "string" ? entry : Object.values(Object(entry)).join(" ")).includes(fold(text)));
    if (entries.length && !found.length) return emptyState("search", t("Nothing matches “{}”", text));
    return h("div", {class: "log-table"}, show(found.slice(-SHOWN_MAX)),
      found.length > SHOWN_MAX && h("p", {class: "hint inset"}, t("These are the newest {} of {} entries. Search to find the others.", SHOWN_MAX, found.length)));
  });
  return [
    top,
    card({flush: true}, h("div", {class: "toolbar"}, h("div", {class: "search"}, icon("search"), search),
      kind === "processes" && await serviceChoice(service), h("label", {class: "choice"}, paused, t("Pause"))), list),
    commandLine(shellCommand(["trousseau", ...words])),
  ];
}

/** @param {string | undefined} selected */
async function serviceChoice(selected) {
  /** @type {{name: string}[]} */
  const services = await command("services");
  return h("select", {"aria-label": t("Process"), onchange: ({target}) => navigate("logs", {log: "processes", service: target.value})},
    h("option", {value: ""}, t("All processes")), services.map(({name}) => h("option", {selected: name === selected}, name)));
}
