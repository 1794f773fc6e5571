// One application: its health, rights, snapshots and log, and what an administrator can do with it.

import {command, me} from "../session.js";
import {
  action, badge, button, card, checkbox, date, dropdown, emptyState, facts, field, h, hint, link, linkButton, menu, navigate, notice,
  pageHeader, relativeTime, row, size, table, translator, viewUrl,
} from "../ui.js";
import {watch} from "../ui/watch.js";
import {openBackup, openJob} from "./applications/jobs.js";
import {address, dataBadge, loadApplications, rightList, sourceName, stateBadge} from "./applications/model.js";
import {logLines} from "./logs/lines.js";
import {allows, canChange, commandButton, quorumNotice} from "./overview/model.js";

const t = await translator("applications");

/** @import {Application} from "./applications/model.js" */
/** @typedef {{name: string, at_ms: number, bytes: number}} Snapshot */

const LOG_LINES = "100", SNAPSHOTS_MAX = 30;

/** `node` tells apart local applications with the same name. @param {import("../ui/navigation.js").ViewParameters} parameters */
export default function ({name = "", node}) {
  const load = async () => {
    const {overview, applications} = await loadApplications(), application = applications.find(one => one.name === name && (!node || one.node === node));
    const [log, snapshots] = await Promise.all([
      application?.node === overview.node ? command("logs", name, "--lines", LOG_LINES).catch(() => []) : null,
      application?.replicated && me().quorum ? command("snapshot", "list", `trousseau-app-${name}-volume`).catch(() => null) : null,
    ]);
    return {overview, application, log, snapshots};
  };
  const parents = [link(t("Applications"), "applications")];
  return watch(4, load, ({overview, application, log, snapshots}) => {
    if (!application) return [pageHeader(name, {parents}), card({}, emptyState("apps", t("There is no application with this name")))];
    const {details, replicated} = application, isManaged = canChange() && Boolean(details);
    return [
      pageHeader(name, {parents, badges: stateBadge(application, overview), actions: isManaged && actions(application)}),
      h("div", {class: "columns"},
        card({title: t("Health")}, health(application)),
        details && card({title: t("Its rights")}, rightList(details.permissions))),
      quorumNotice(),
      canChange() && !details && notice("info", t("To manage it, open the console of {}.", application.node ?? "")),
      snapshots && snapshotCard(name, snapshots.filter(isRestorable), isManaged),
      !replicated && isManaged && backupCard(name),
      card({title: t("Log"), flush: true, actions: log && linkButton(t("Search the log"), viewUrl("logs", {log: "processes", service: name}), {small: true})},
        log ? logLines(log) : hint(t("Its log is on the node that runs it."))),
    ];
  });
}

/** @param {Application} application */
function health(application) {
  const {node, zone, replicated, can_restart_on: standbys, details} = application, here = node === me().node ? details : undefined;
  /** @type {Record<string, [string, import("../ui/messages.js").Tone]>} */
  const states = {
    waiting: [t("Waiting"), "neutral"], starting: [t("Starting"), "info"], running: [t("Running"), "good"],
    healthy: [t("Healthy"), "good"], unhealthy: [t("Unhealthy"), "bad"], completed: [t("Completed"), "neutral"],
    crashing: [t("Crash loop"), "bad"], stopped: [t("Stopped"), "neutral"], scheduled: [t("Scheduled"), "neutral"], failed: [t("Last run failed"), "bad"],
  };
  const containers = Object.entries(here?.containers ?? {}), volume = details?.volume;
  return facts([
    [t("Runs on"), node ? [node, zone && h("small", {}, ` · ${zone}`)] : "–"],
    [t("Data"), dataBadge(application)],
    replicated && [t("Can restart on"), standbys.toSorted().join(", ") || h("span", {class: "warn"}, t("No other node"))],
    details?.addresses.length ? [t("Address"), details.addresses.map(one => h("div", {}, address(one)))] : null,
    containers.length > 0 && [t("Containers"), row(containers.map(([name, state]) => badge(`${name} · ${states[state][0]}`, states[state][1])))],
    here?.memory_kb ? [t("Memory"), size(here.memory_kb * 1024)] : null,
    volume && [t("Write rate"), [`${size(volume.write_bytes_per_second)}/s `, volume.throttled && badge(t("Limited by replication"), "warn")]],
    volume && [t("Flush latency"), volume.flush_us === null ? "–" : `${Math.ceil(volume.flush_us / 1000)} ms`],
    details && (details.recipe ? [t("Recipe"), details.recipe] : [t("Source"), details.sources.map(sourceName).join(", ") || "–"]),
    details && [t("Version"), details.version],
  ]);
}

/** @param {Application} application */
const actions = ({name, node, replicated, can_restart_on: standbys, details}) => [
  allows("applications") && hasStopped(details) && jobButton(t("Start"), "start", name, "check", t("Starts the application with all its containers.")),
  allows("applications") && button(t("Update"), () => openUpdate(name), {icon: "download"}),
  standbys.length > 0 && action(t("Move"), {
    icon: "arrow", description: t("Stops it, and starts it on another node with the same data. Its clients wait meanwhile."),
    fields: () => dropdown(t("Node"), "target", standbys.toSorted().map(one => [one, one])),
    args: ({target}) => ["trousseau", "app", "move", name, target, "--no-wait"],
  }),
  menu(t("More actions"), () => [
    // `restart` needs no permission, and also works beside nodes of release 0.3.
    details?.state !== "stopped" && (node === me().node
      ? commandButton(t("Restart"), ["restart", name], {icon: "refresh", description: t("Stops the application, and starts it again.")})
      : allows("applications") && jobButton(t("Restart"), "restart", name, "refresh", t("Stops the application, and starts it again."))),
    allows("applications") && details?.state !== "stopped" && jobButton(t("Stop"), "stop", name, "pause", t("It stays stopped until you start it, and keeps its data.")),
    linkButton(t("Change"), viewUrl("install", {name, recipe: details?.recipe ?? ""}), {icon: "edit"}),
    button(t("Uninstall"), () => openJob(t("Uninstall"), {
      danger: true, confirm: name, words: () => ["app", "uninstall", name], after: () => navigate("applications"),
      description: replicated ? t("Stops it on all nodes, and removes its files and rights. Its data is kept.") : t("Stops it, and removes its files and rights. Its data is kept."),
    }), {icon: "trash", kind: "danger"}),
  ], {icon: "more", iconOnly: true}),
];

/** @param {Application["details"]} details */
const hasStopped = details => [details?.state, ...Object.values(details?.containers ?? {})].includes("stopped");

/** @param {string} label @param {string} subcommand @param {string} name @param {import("../ui/icons.js").IconName} icon @param {string} description */
const jobButton = (label, subcommand, name, icon, description) => button(label, () => openJob(label, {description, words: () => ["app", subcommand, name]}), {icon});

/** Without `--yes`, an update that needs other rights fails, and lists them. @param {string} name */
const openUpdate = name => openJob(t("Update"), {
  description: t("Installs it again from its source. If the new version fails to start, the old one returns with its data."),
  fields: () => checkbox(t("Accept a change of its rights"), "yes", {value: "--yes", help: t("Otherwise, such an update stops and lists the new rights.")}),
  words: ({yes}) => ["app", "update", name, yes],
});

/** Backups and restores also take temporary snapshots. @param {Snapshot} snapshot */
const isRestorable = ({name}) => /^(scheduled|before-change|manual)-/.test(name);

/** @param {string} name @param {Snapshot[]} snapshots @param {boolean} isManaged */
function snapshotCard(name, snapshots, isManaged) {
  const reason = (/** @type {string} */ text) => text.startsWith("scheduled") ? t("Scheduled") : text.startsWith("before") ? t("Before a change") : t("Manual");
  const take = () => openJob(t("Take a snapshot"), {description: t("The application keeps running."), words: () => ["app", "backup", name]});
  /** @param {Snapshot} snapshot */
  const restore = ({at_ms}) => button(t("Restore"), () => openJob(t("Restore"), {
    danger: true, description: t("Restarts {} with its data of {}. The current data is saved in a snapshot first.", name, date(at_ms)),
    words: () => ["app", "rollback", name, "--at", new Date(at_ms).toISOString(), "--yes"],
  }));
  return card({title: t("Snapshots"), flush: true, actions: isManaged && button(t("Take a snapshot"), take, {icon: "camera", small: true})},
    table([t("Taken"), t("Reason"), t("Size"), t("Actions")], snapshots.toSorted((a, b) => b.at_ms - a.at_ms).slice(0, SNAPSHOTS_MAX).map(one =>
      [[date(one.at_ms), h("small", {}, " · ", relativeTime(one.at_ms))], reason(one.name), size(one.bytes), isManaged && allows("applications") && restore(one)]),
    hint(t("None yet. A snapshot lets you return to earlier data."))));
}

/** @param {string} name */
function backupCard(name) {
  const restore = () => openJob(t("Restore"), {
    danger: true, confirm: name, description: t("Replaces {} and its data with its last backup up to this time.", name),
    fields: () => field(t("Time (empty: now)"), "time", {type: "datetime-local", required: false}),
    words: ({time}) => ["app", "rollback", name, "--at", time ? new Date(time).toISOString() : "now", "--yes"],
  });
  return card({
    title: t("Backups"), icon: "archive", description: t("Its data is on this node only. A backup copies it into the store."),
    actions: [button(t("Back up now"), () => openBackup(name), {small: true}), allows("applications") && button(t("Restore"), restore, {small: true})],
  });
}
