// The scheduled backups of this node: their target, their state, and restoring a bucket.

import {command, me} from "../../session.js";
import {
  button, card, choices, codeOf, date, deferred, dropdown, emptyState, facts, field, h, hint, menu, nodeMessage, notice, number, relativeTime, size, table, translator,
} from "../../ui.js";
import {watch} from "../../ui/watch.js";
import {openJob} from "../applications/jobs.js";
import {isSystemBucket} from "../bucket/list.js";
import {allows, canChange, commandButton, pause} from "../overview/model.js";
import {openChange, openInstead} from "./change.js";

const t = await translator("cluster");

/**
 * @typedef {object} Status The fields of `status` about backups.
 * @property {string} [backup_target]
 * @property {boolean} [backup_running]
 * @property {string | null} [backup_problem]
 * @property {import("../../ui/node-messages.js").Coded | null} [backup_problem_coded]
 * @property {number | null} [backup_last_success_ms]
 * @property {number | null} [backup_next_ms]
 * @property {number | null} [last_backup_ms]
 */
/** @typedef {{backup: string, at_ms: number, versions: number, bytes: number, buckets: string[]}} Backup */

const APPLIANCE_DRIVE = "/disks/backup", LIST_ATTEMPTS = 10, OPTIONAL = {required: false};

export default function () {
  /** @returns {Promise<Status>} */
  const load = () => command("status");
  let listed = "";
  return watch(3, load, status => {
    const {backup_target: target, backup_running: isRunning, backup_problem: problem, backup_last_success_ms: successMs, backup_next_ms: nextMs} = status;
    // Listing reads the target, so it is repeated only after a backup.
    const key = `${target} ${successMs}`, isListed = listed === key, mayList = target && canChange() && (!isRunning || isListed);
    listed = mayList ? key : "";
    if (!target) return card({}, noTarget(status));
    const coded = status.backup_problem_coded ?? undefined;
    const isRefused = [coded].flat().map(codeOf).some(code => code === "target-local" || code === "target-lost-backups");
    return [
      card({title: t("Scheduled backups"), icon: "archive", actions: canChange() && actions(Boolean(isRunning))},
        facts([
          [t("Target"), h("code", {}, target)], [t("Last backup"), successMs ? relativeTime(successMs) : t("None yet")],
          [t("Next backup"), isRunning ? h("span", {class: "waiting"}, t("Running now")) : nextMs ? relativeTime(nextMs) : "–"],
        ]),
        problem && notice("bad", nodeMessage(problem, coded), canChange() && isRefused && commandButton(t("Accept this target"), ["backup", "now", "--new"], {
          small: true, danger: true, description: t("Backs up to this target although it has no earlier backups. Check first that it is the right one, and that its disk is mounted."),
        }))),
      mayList && h("div", {"data-key": key}, !isListed && deferred(list(Boolean(successMs)))),
    ];
  });
}

/** @param {Status} status */
const noTarget = ({last_backup_ms: lastMs}) => emptyState("archive", t("{} makes no scheduled backups", me().node),
  [t("Copies protect against a failed computer. Only a backup protects against deletion, mistakes and ransomware."), lastMs ? [" ", t("Last backup"), ": ", relativeTime(lastMs)] : null],
  canChange() && [button(t("Back up to S3"), openBucketTarget, {kind: "primary", icon: "bucket"}), button(t("Back up to a disk"), openDiskTarget, {icon: "disk"})]);

/** @param {boolean} isRunning */
const actions = isRunning => [
  !isRunning && commandButton(t("Back up now"), ["backup", "now"], {description: t("Only what has changed is transferred.")}),
  menu(t("More actions"), () => [
    button(t("Change the schedule"), openSchedule, {icon: "clock"}),
    button(t("Back up to S3"), openBucketTarget, {icon: "bucket"}),
  ], {icon: "more", iconOnly: true}),
];

/** @param {boolean} needsPassphrase Without one, the operator of an S3 target could read all files and keys. */
const retention = needsPassphrase => h("div", {class: "field-pair"},
  field(needsPassphrase ? t("Passphrase") : t("Passphrase (optional)"), "passphrase", {required: needsPassphrase, type: "password", autocomplete: "new-password"},
    t("Encrypts the backups. Keep a copy elsewhere: without it, they are unreadable.")),
  field(t("Backups to keep"), "keep", {...OPTIONAL, type: "number", min: 1, value: 30}, t("Older ones are deleted. Empty: keep all.")));

/** @param {Record<string, string>} values */
const settingsOf = values => ["set", ...Object.entries(values).map(([name, value]) => value && `backup.${name}=${value}`)];

function openBucketTarget() {
  if (!allows("destinations")) {
    const example = "set backup.target=s3://BUCKET/PREFIX backup.endpoint=https://HOST backup.access_key=KEY backup.secret_key=SECRET backup.passphrase=PASSPHRASE";
    return openInstead(t("Back up to S3"), example, "destinations");
  }
  return openChange(t("Back up to S3"), {
    description: t("A bucket at a provider or in another cluster receives a backup every day."), words: settingsOf,
    fields: [
      h("div", {class: "field-pair"},
        field(t("Endpoint"), "endpoint", {type: "url", placeholder: "https://s3.example.org"}), field(t("Region (optional)"), "region", {...OPTIONAL, placeholder: "us-east-1"})),
      field(t("Target"), "target", {pattern: "s3://.+", placeholder: "s3://backups/attic"}, t("s3://BUCKET/PREFIX. The bucket must exist.")),
      h("div", {class: "field-pair"}, field(t("Access key"), "access_key"), field(t("Secret key"), "secret_key", {type: "password", autocomplete: "new-password"})),
      retention(true),
    ],
  });
}

const openDiskTarget = () => !me().appliance ? openInstead(t("Back up to a disk"), "set backup.target=/mnt/usb/trousseau backup.keep=30")
  : openChange(t("Back up to a disk"), {
    description: t("First connect a drive, and choose it for backups on the tab Disks."),
    fields: retention(false), words: values => settingsOf({target: APPLIANCE_DRIVE, ...values}),
  });

/** node.toml has either a time of day or an interval. */
async function openSchedule() {
  const shown = await command("config", "show"), settings = {...shown.cluster, ...shown.settings}, time = settings["backup.time"];
  openChange(t("Change the schedule"), {
    fields: time ? field(t("Every day at (UTC)"), "time", {type: "time", value: time})
      : choices(t("Back up"), "interval", [["1h", t("Every hour")], ["6h", t("Every 6 hours")], ["1d", t("Every day")], ["7d", t("Every week")]], settings["backup.interval"] ?? "1d"),
    words: settingsOf,
  });
}

/** One process at a time uses the target. @param {number} [attempts] @returns {Promise<Backup[]>} */
const readTarget = (attempts = LIST_ATTEMPTS) => command("backups", "list").catch(error =>
  attempts > 1 && error.coded?.code === "backup-busy" ? pause(2).then(() => readTarget(attempts - 1)) : Promise.reject(error));

/** @param {boolean} hasSucceeded Otherwise the target may be empty, or have the backups of other nodes. */
async function list(hasSucceeded) {
  /** @type {Backup[]} */
  const backups = await readTarget().catch(error => hasSucceeded ? Promise.reject(error) : []);
  if (!backups.length) return null;
  return card({title: t("Restore"), description: t("A restore adds missing files to a bucket, and replaces nothing."), flush: true},
    table([t("Backup"), t("Buckets"), t("Files"), t("Size"), t("Actions")], backups.toSorted((a, b) => b.at_ms - a.at_ms).map(backupRow)),
    hint(t("To restore everything, including keys and users, run this on a new node:"), " ", h("code", {}, "trousseau backup restore TARGET")));
}

/** @param {Backup} backup */
function backupRow(backup) {
  const buckets = backup.buckets.filter(name => !isSystemBucket(name));
  return [date(backup.at_ms), number(buckets.length), number(backup.versions), size(backup.bytes), [
    buckets.length > 0 && button(t("Restore"), () => openRestore({...backup, buckets})),
    allows("applications") && button(t("Restore an application"), () => openApplicationRestore(backup)),
  ]];
}

/** The list of a backup names only its replicated applications. @param {Backup} backup */
function openApplicationRestore({backup, at_ms, buckets}) {
  const names = buckets.flatMap(name => /^trousseau-app-(.+)-volume$/.exec(name)?.[1] ?? []);
  openJob(t("Restore an application"), {
    danger: true, description: t("Restarts it with its program and data of {}. Its current data is kept. If it is not installed, it gets the rights that it had then.", date(at_ms)),
    fields: () => field(t("Name"), "name", {pattern: "[a-z][a-z0-9\\-]*", placeholder: names.join(", ")}),
    words: ({name}) => ["app", "restore", name, "--backup", backup, "--yes"],
  });
}

/** @param {Backup} backup */
const openRestore = ({backup, at_ms, buckets}) => openJob(t("Restore"), {
  description: t("Adds the files of {} that the bucket lacks. To get earlier contents of existing files, restore into a new bucket.", date(at_ms)),
  fields: () => [dropdown(t("Bucket"), "bucket", buckets.map(name => [name, name])), field(t("Into a new bucket (optional)"), "copy", OPTIONAL)],
  words: ({bucket, copy}) => ["bucket", "restore", bucket, "--backup", backup, copy && ["--as", copy]],
});
