// The snapshots of a bucket.

import {command} from "../session.js";
import {action, dropdown, emblem, emptyState, field, identity, menu, relativeTime, size, translator} from "../ui.js";
import {dataTable} from "../ui/data-table.js";
import {bucketHeader, bucketInfo, fileCount} from "./bucket/header.js";

const t = await translator("bucket-settings");

/** @typedef {{name: string, at_ms: number, until_ms: number | null, objects: number, bytes: number}} Snapshot */

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({bucket}) {
  /** @type {[import("./bucket/header.js").BucketInfo | null, Snapshot[]]} */
  const [info, rows] = await Promise.all([bucketInfo(bucket), command("snapshot", "list", bucket)]);
  const create = action(t("Take a snapshot"), {
    icon: "camera", kind: "primary",
    fields: () => [
      field(t("Name"), "name", {required: false, placeholder: "before-cleanup"}, t("The default is the current time.")),
      dropdown(t("Keep it"), "time", [["30d", t("For 30 days")], ["7d", t("For 7 days")], ["365d", t("For a year")], ["", t("Until I delete it")]]),
    ],
    args: ({name, time}) => ["trousseau", "bucket", "snapshot", "create", bucket, name && ["--name", name], time && ["--for", time]],
  });
  return [
    bucketHeader(bucket, info, "snapshots", create),
    await dataTable({
      label: t("Snapshots"), load: () => ({rows}), sortBy: 1,
      columns: [
        {label: t("Name"), cell: row => identity(emblem("camera"), row.name, `${fileCount(row.objects)} · ${size(row.bytes)}`), sort: row => row.name},
        {label: t("Taken"), width: "11rem", hideOn: "phone", cell: row => relativeTime(row.at_ms), sort: row => row.at_ms},
        {label: t("Expires"), width: "11rem", hideOn: "phone", cell: row => row.until_ms ? relativeTime(row.until_ms) : t("Never")},
        {label: t("Actions"), kind: "actions", cell: row => menu(t("Actions for {}", row.name), () => actions(bucket, row.name))},
      ],
      empty: emptyState("camera", t("No snapshots yet"),
        t("A snapshot preserves the bucket as it is now, so that you can undo a large change. It uses space only as files are replaced or deleted. It is not a backup.")),
    }),
  ];
}

/** @param {string} bucket @param {string} name */
const actions = (bucket, name) => [
  action(t("Restore"), {
    icon: "history", danger: true, kind: "plain", title: t("Restore “{}”", name),
    description: t("Changed files are reverted, and files that were added since are deleted. A new snapshot keeps the current state for 7 days."),
    fields: () => field(t("Only this folder"), "prefix", {required: false, placeholder: "2027/"}, t("Leave it empty for the whole bucket.")),
    args: ({prefix}) => ["trousseau", "bucket", "snapshot", "restore", bucket, name, prefix && `--prefix=${prefix.replace(/\/?$/, "/")}`],
  }),
  action(t("Delete"), {
    icon: "trash", danger: true, title: t("Delete “{}”", name), description: t("Files that only this snapshot has are lost."),
    args: () => ["trousseau", "bucket", "snapshot", "delete", bucket, name],
  }),
];
