// One folder of a bucket: its files, or its deleted files. Also the bucket's unfinished uploads.

import {s3} from "../s3.js";
import {may} from "../session.js";
import {
  button, card, commandLine, emptyState, h, icon, identity, link, linkButton, menu, notice, relativeTime, shellCommand, size, stylesheet, tabs,
  translator, viewUrl,
} from "../ui.js";
import {dataTable} from "../ui/data-table.js";
import {bucketHeader, bucketInfo} from "./bucket/header.js";
import {bucketLabel, myFiles, owns} from "./bucket/names.js";
import {deleteButton, downloadButton, moveButton, newFolderButton, renameButton, undeleteButton} from "./files/actions.js";
import {chooseFiles, dropZone} from "./files/choose.js";
import {baseName, listFolder, parentOf, searchFolder} from "./files/listing.js";
import {enqueue} from "./files/queue.js";
import {shareButton} from "./files/share.js";
import {thumbnail} from "./files/thumbnail.js";
import {foldersOf} from "./files/trash-model.js";
import {repairTrash, trashDays} from "./files/trash-settings.js";
import {trashView} from "./files/trash.js";
import {unfinishedNotices, uploadsView} from "./files/unfinished.js";

const t = await translator("files");
await stylesheet("files");

/** @import {Entry, Place} from "./files/listing.js" */

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({bucket, prefix = "", deleted, after, uploads}) {
  if (uploads) return [bucketHeader(bucket, await bucketInfo(bucket), "files"), await uploadsView(bucket)];
  const place = {bucket, prefix, deleted: Boolean(deleted)}, canUpload = !deleted && may(bucket, "write");
  const receive = (/** @type {import("./files/choose.js").Chosen[]} */ files) => enqueue(bucket, prefix, files);
  if (!prefix && bucket === myFiles() && owns(bucket)) await repairTrash(bucket).catch(() => {}); // the next visit tries again
  const trash = trashDays(bucket).catch(() => 0); // the files can be listed without it
  const content = async () => deleted && await trash ? trashView(bucket, {prefix, after}, await trash) : fileTable(place);
  const [info, hasTrash, notices, list] = await Promise.all([
    bucketInfo(bucket), trash, canUpload && unfinishedNotices(bucket),
    may(bucket, "read") ? content() : card({}, emptyState("lock", t("You cannot see the files in this bucket"), canUpload && t("You can upload files to it."))),
  ]);
  const actions = canUpload && [
    newFolderButton(bucket, prefix),
    menu(t("Upload"), () => [
      button(t("Upload files"), () => chooseFiles({multiple: true}, receive), {icon: "file"}),
      button(t("Upload a folder"), () => chooseFiles({webkitdirectory: true}, receive), {icon: "folder"}),
    ], {icon: "upload", kind: "primary"}),
  ];
  const filter = (info?.versioned ?? true) && may(bucket, "read") && tabs(t("Show"), [
    [t("Current"), viewUrl("files", {bucket, prefix}), !deleted],
    [hasTrash ? t("Trash") : t("Deleted"), viewUrl("files", {bucket, prefix, deleted: 1}), Boolean(deleted)],
  ], "segments");
  return [
    bucketHeader(bucket, info, "files", actions),
    info?.website && !prefix && !deleted && await siteNotice(bucket),
    notices,
    (prefix || filter) && h("div", {class: "path-bar"}, path(place), filter),
    canUpload ? dropZone(t("Drop to upload to {}", baseName(prefix || bucketLabel(bucket, info?.user))), receive, list) : list,
  ];
}

/** A live deploy replaces the bucket's files as the content of its site. @param {string} bucket */
async function siteNotice(bucket) {
  const isLive = may(bucket, "read") && may(bucket, "write")
    && await s3("GET", bucket, {site: ""}).then(({body}) => Boolean(JSON.parse(body).state.live)).catch(() => false);
  return notice("info", isLive ? t("The site serves the folder that was published on its Site tab. It does not serve the files below.")
    : t("This bucket is a site. Files that you publish on its Site tab are not listed here."));
}

/** @param {Place} place */
function path({bucket, prefix, deleted}) {
  return h("nav", {class: "path", "aria-label": t("Folders")}, ["", ...foldersOf(prefix)].map(folder => [
    folder && icon("right"),
    h("a", {href: viewUrl("files", {bucket, prefix: folder, deleted: deleted ? 1 : ""}), "aria-current": folder === prefix && "page"},
      folder ? baseName(folder) : t("All files")),
  ]));
}

/** @param {Place} place */
function fileTable(place) {
  const {bucket, prefix, deleted} = place, canWrite = may(bucket, "write");
  /** @type {import("../ui/data-table.js").Column<Entry>[]} */
  const columns = [
    {label: t("Name"), cell: entry => nameCell(place, entry), sort: entry => `${entry.isFolder ? 0 : 1} ${entry.key}`},
    {
      label: deleted ? t("Deleted") : t("Modified"), width: "10rem", hideOn: "phone",
      cell: entry => !entry.isFolder && h("span", {class: "hint"}, relativeTime(entry.modifiedMs)), sort: entry => entry.modifiedMs,
    },
  ];
  if (deleted) {
    columns.push({label: t("Actions"), kind: "actions", width: "7rem", cell: entry => canWrite && !entry.isFolder && undeleteButton(bucket, entry)});
  } else {
    columns.push(
      {label: t("Size"), kind: "number", width: "7rem", hideOn: "phone", cell: entry => !entry.isFolder && size(entry.bytes), sort: entry => entry.bytes},
      {label: t("Actions"), kind: "actions", cell: entry => menu(t("Actions for {}", baseName(entry.key)), () => [
        downloadButton(bucket, prefix, [entry]), shareButton(bucket, entry.key),
        canWrite && [renameButton(bucket, entry), moveButton(bucket, prefix, [entry]), deleteButton(bucket, prefix, [entry])],
      ])});
  }
  return dataTable({
    label: t("Files"), columns, search: prefix ? t("Search this folder") : t("Search this bucket"), empty: empty(place),
    load: search => search ? searchFolder(place, search) : listFolder(place),
    selection: deleted ? undefined : {
      name: entry => baseName(entry.key),
      actions: entries => [downloadButton(bucket, prefix, entries), canWrite && [moveButton(bucket, prefix, entries), deleteButton(bucket, prefix, entries)]],
    },
  });
}

/** @param {Place} place @param {Entry} entry */
function nameCell({bucket, prefix, deleted}, entry) {
  const {key, isFolder} = entry, folder = parentOf(key).slice(prefix.length);
  const name = isFolder ? link(baseName(key), "files", {bucket, prefix: key, deleted: deleted ? 1 : ""}) : link(baseName(key), "object", {bucket, key});
  name.title = key;
  const details = folder || (!isFolder && h("span", {class: "only-on-phone"}, !deleted && `${size(entry.bytes)} · `, relativeTime(entry.modifiedMs)));
  return identity(thumbnail(bucket, entry), name, details);
}

/** @param {Place} place */
function empty({bucket, prefix, deleted}) {
  if (deleted) return emptyState("trash", t("No deleted files here"), t("Deleted files can be restored only if versioning is enabled."));
  const title = prefix ? t("This folder is empty") : t("This bucket is empty");
  if (!may(bucket, "write")) return emptyState("folder", title);
  return h("div", {class: "empty-folder"},
    emptyState("upload", title, t("Drop files or whole folders here. To keep a folder of your computer in sync, connect an application."),
      button(t("Choose files"), () => chooseFiles({multiple: true}, files => enqueue(bucket, prefix, files))),
      linkButton(t("Connect an application"), viewUrl("sharing", {bucket}), {kind: "quiet"})),
    commandLine(shellCommand(["aws", "s3", "cp", "FILE", `s3://${bucket}/${prefix}`])));
}
