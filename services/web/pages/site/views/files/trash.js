// The trash of a bucket or of one of its folders.

import {may} from "../../session.js";
import {button, card, emptyState, h, identity, link, linkButton, menu, notice, plural, relativeTime, size, translator, viewUrl} from "../../ui.js";
import {dataTable, matching} from "../../ui/data-table.js";
import {fileCount} from "../bucket/header.js";
import {describe, longAction} from "./actions.js";
import {SITE_PREFIX, baseName, parentOf} from "./listing.js";
import {downloadFile} from "./download.js";
import {thumbnail} from "./thumbnail.js";
import {deletionOf, deletionsOf, itemsOf, keyOf, totalBytes} from "./trash-model.js";
import {deletePermanently, emptyTrash, restore} from "./trash-operations.js";
import {histories} from "./versions.js";

const t = await translator("trash");

/** @import {Deletion} from "./trash-model.js" */

/** The view reads about this many versions, including current files, and then offers the next ones. */
const SCAN_VERSIONS_MAX = 100_000;

/** @param {string} bucket @param {{prefix: string, after?: string}} range */
async function scan(bucket, range) {
  /** @type {import("./versions.js").History[]} */
  const found = [];
  let count = 0;
  for await (const page of histories(bucket, range)) {
    if (count >= SCAN_VERSIONS_MAX) return {found, next: found.at(-1)?.[0].key};
    found.push(...page);
    count += page.flat().length;
  }
  return {found};
}

/** @param {string} bucket @param {{prefix: string, after?: string}} range @param {number} days */
export async function trashView(bucket, {prefix, after}, days) {
  const {found, next} = await scan(bucket, {prefix, after});
  const used = size(totalBytes(found.flatMap(itemsOf).flatMap(item => item.versions)));
  const deletions = deletionsOf(found.filter(([{key}]) => !key.startsWith(SITE_PREFIX)));
  const canEmpty = !prefix && may(bucket, "write") && (next || found.some(history => history.length > 1 || history[0].isMarker));
  return [
    card({
      icon: "trash", title: prefix || next || after ? t("This part of the trash uses {}", used) : t("The trash uses {}", used),
      description: plural(days, t("Deleted and replaced files stay here for {} day, and count towards the quota."),
        t("Deleted and replaced files stay here for {} days, and count towards the quota.")),
      actions: canEmpty ? emptyButton(bucket) : prefix && linkButton(t("Show the whole trash"), viewUrl("files", {bucket, deleted: 1})),
    }),
    next && notice("info", t("This bucket has many files. This page covers the names up to “{}”.", next),
      linkButton(t("Show the next names"), viewUrl("files", {bucket, prefix, deleted: 1, after: next}))),
    await trashTable(bucket, prefix, deletions),
  ];
}

/** @param {string} bucket @param {string} prefix @param {Deletion[]} deletions */
function trashTable(bucket, prefix, deletions) {
  const files = (/** @type {Deletion} */ {items}) => items.map(item => deletionOf([item])).filter(({isFolder}) => !isFolder);
  const find = matching(deletions.flatMap(deletion => deletion.isFolder ? [deletion, ...files(deletion)] : deletion), ({key}) => key);
  const rows = deletions.flatMap(deletion => prefix.startsWith(deletion.key) ? files(deletion) : deletion), canWrite = may(bucket, "write");
  const actions = (/** @type {Deletion[]} */ chosen) => canWrite && [chosen.some(isDeleted) && restoreButton(bucket, chosen.filter(isDeleted)), deleteButton(bucket, chosen)];
  return dataTable({
    label: t("Trash"), search: t("Search the trash"), load: search => search ? find(search) : {rows},
    columns: [
      {label: t("Name"), cell: row => nameCell(bucket, row), sort: row => baseName(row.key)},
      {label: t("Deleted"), width: "10rem", hideOn: "phone", cell: row => h("span", {class: "hint"}, relativeTime(row.modifiedMs)), sort: row => row.modifiedMs},
      {label: t("Size"), kind: "number", width: "7rem", hideOn: "phone", cell: row => size(row.bytes), sort: row => row.bytes},
      {label: t("Actions"), kind: "actions", cell: row => (canWrite || !row.isFolder) && menu(t("Actions for {}", baseName(row.key)), () => [
        !row.isFolder && button(t("Download"), () => downloadFile(bucket, row.key, row.items[0].versions[0].versionId), {icon: "download"}),
        !isDeleted(row) && linkButton(t("Show versions"), viewUrl("object", {bucket, key: row.key}), {icon: "history"}),
        actions([row]),
      ])},
    ],
    selection: canWrite ? {name: row => baseName(row.key), actions} : undefined,
    empty: emptyState("trash", t("No deleted files here"), t("You can restore files and folders here after you delete them.")),
  });
}

/** False for the older versions of an existing file. @param {Deletion} deletion */
const isDeleted = ({items}) => items[0].markers.length > 0;

/** @param {string} bucket @param {Deletion} deletion */
function nameCell(bucket, deletion) {
  const {key, isFolder, items} = deletion;
  const name = isFolder ? link(baseName(key), "files", {bucket, prefix: key, deleted: 1}) : link(baseName(key), "object", {bucket, key});
  name.title = key;
  const details = [
    isFolder && fileCount(items.filter(item => !keyOf(item).endsWith("/")).length),
    !isDeleted(deletion) && plural(items[0].versions.length, t("{} older version"), t("{} older versions")), parentOf(key),
  ].filter(Boolean).join(" · ");
  return identity(thumbnail(bucket, deletion), name,
    [details, h("span", {class: "only-on-phone"}, details && " · ", `${size(deletion.bytes)} · `, relativeTime(deletion.modifiedMs))]);
}

/** @param {string} bucket @param {Deletion[]} deletions */
const restoreButton = (bucket, deletions) => longAction(t("Restore"), {
  icon: "history", title: t("Restore {}", describe(deletions)), description: t("Files return to their folders. They never replace a newer file."),
}, (_, progress) => restore(bucket, deletions, progress));

/** @param {string} bucket @param {Deletion[]} deletions */
const deleteButton = (bucket, deletions) => longAction(t("Delete permanently"), {
  icon: "trash", danger: true, title: t("Permanently delete {}", describe(deletions)), description: t("This cannot be undone. Files outside the trash are kept."),
}, (_, progress) => deletePermanently(bucket, deletions, progress));

/** @param {string} bucket */
const emptyButton = bucket => longAction(t("Empty the trash"), {
  danger: true, description: t("This permanently deletes all deleted files and all older versions in this bucket. It cannot be undone."),
}, (_, progress) => emptyTrash(bucket, progress));
