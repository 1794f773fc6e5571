// Work that a closed tab has left behind: unfinished uploads, and interrupted moves.

import {all, decodedText, ignore, s3, text} from "../../s3.js";
import {
  action, button, card, emptyState, errorToast, h, identity, linkButton, menu, navigate, notice, plural, relativeTime, size, translator, viewUrl,
} from "../../ui.js";
import {dataTable} from "../../ui/data-table.js";
import {describe, longAction} from "./actions.js";
import {chooseFiles} from "./choose.js";
import {baseName, forEachLimited, parentOf} from "./listing.js";
import {interruptedMoves, removeRecord} from "./move-journal.js";
import {moveEntries} from "./move.js";
import {PARALLEL_REQUESTS} from "./operations.js";
import {enqueue} from "./queue.js";
import {thumbnail} from "./thumbnail.js";
import {totalBytes} from "./trash-model.js";
import {UPLOAD_DAYS} from "./trash-settings.js";
import {firstChecksum, isUploading, listParts} from "./upload.js";

const t = await translator("trash");

/** @typedef {import("./listing.js").Entry & {uploadId: string, checksum?: string}} Upload `checksum` is that of its first part. */

/** Each row needs a request for its parts. */
const PAGE_UPLOADS = 25;

/** One page of the uploads that this tab is not sending. @param {string} bucket @param {import("../../s3.js").Query} [position] */
async function listUploads(bucket, position) {
  const {xml} = await s3("GET", bucket, {uploads: "", "encoding-type": "url", "max-uploads": PAGE_UPLOADS, ...position});
  const uploads = all(xml, "Upload")
    .map(entry => ({key: decodedText(entry, "Key"), uploadId: text(entry, "UploadId"), modifiedMs: Date.parse(text(entry, "Initiated"))}));
  const next = text(xml, "IsTruncated") === "true" && {"key-marker": decodedText(xml, "NextKeyMarker"), "upload-id-marker": text(xml, "NextUploadIdMarker")};
  return {uploads: uploads.filter(({key}) => !isUploading(bucket, key)), next};
}

/** @param {string} bucket @param {import("../../s3.js").Query} [position] @returns {Promise<import("../../ui/data-table.js").Page<Upload>>} */
async function loadUploads(bucket, position) {
  const {uploads, next} = await listUploads(bucket, position);
  const rows = await Promise.all(uploads.map(async upload => {
    const parts = await listParts(bucket, upload.key, upload.uploadId).catch(ignore("NoSuchUpload"));
    return parts ? [{...upload, bytes: totalBytes(parts), checksum: parts[0]?.checksum}] : [];
  }));
  return {rows: rows.flat(), next: next ? () => loadUploads(bucket, next) : undefined};
}

/** The notices above the files, for a user who may write. @param {string} bucket */
export async function unfinishedNotices(bucket) {
  const [records, page] = await Promise.all([interruptedMoves(bucket), listUploads(bucket).catch(() => null)]); // a policy may forbid it
  const count = page?.uploads.length ?? 0;
  return [
    records.map(record => moveNotice(bucket, record)),
    count > 0 && notice("info",
      page?.next ? t("Many unfinished uploads count towards the quota.")
        : plural(count, t("{} unfinished upload counts towards the quota."), t("{} unfinished uploads count towards the quota.")),
      linkButton(t("Show uploads"), viewUrl("files", {bucket, uploads: 1}), {small: true})),
  ];
}

/** @param {string} bucket @param {{name: string, moves: import("./move-journal.js").Move[]}} record */
function moveNotice(bucket, {name, moves}) {
  const target = moves.length === 1 ? moves[0].target : parentOf(moves[0].target) || "/";
  return notice("warn", t("The move of {} to “{}” was interrupted.", describe(moves), target),
    longAction(t("Finish the move"), {small: true, description: t("All files that are still in the old place move to “{}”.", target)},
      (_, progress) => moveEntries(bucket, moves, progress)),
    action(t("Dismiss"), {small: true, kind: "quiet", description: t("The files stay where they are now."), run: () => removeRecord(name)}));
}

/** @param {string} bucket */
export const uploadsView = async bucket => [
  card({
    icon: "upload", title: t("Unfinished uploads"), actions: linkButton(t("Back to the files"), viewUrl("files", {bucket})),
    description: t("To resume an upload, choose the same file again. Uploads from the console expire after {} days.", UPLOAD_DAYS),
  }),
  await dataTable({
    label: t("Unfinished uploads"), load: () => loadUploads(bucket),
    columns: [
      {label: t("Name"), cell: upload => identity(thumbnail(bucket, upload), h("span", {title: upload.key}, baseName(upload.key)),
        [h("span", {class: "only-on-phone"}, `${size(upload.bytes)} · `), relativeTime(upload.modifiedMs), parentOf(upload.key) && ` · ${parentOf(upload.key)}`])},
      {label: t("Size"), kind: "number", width: "7rem", hideOn: "phone", cell: upload => size(upload.bytes)},
      {label: t("Actions"), kind: "actions", cell: upload => menu(t("Actions for {}", baseName(upload.key)), () => [
        // Parts without a SHA-256 checksum come from another client, and cannot be compared.
        upload.checksum !== "" && button(t("Resume"), () => chooseFiles({}, ([[, file]]) => resume(bucket, upload, file).catch(errorToast)), {icon: "play"}),
        discardButton(bucket, [upload]),
      ])},
    ],
    selection: {name: upload => baseName(upload.key), actions: uploads => discardButton(bucket, uploads)},
    empty: emptyState("upload", t("No unfinished uploads")),
  }),
];

/** @param {string} bucket @param {Upload} upload @param {AbortSignal} [signal] */
const discard = (bucket, {key, uploadId}, signal) => s3("DELETE", `${bucket}/${key}`, {uploadId}, undefined, {}, {signal}).catch(ignore("NoSuchUpload"));

/** @param {string} bucket @param {Upload} upload @param {File} file */
async function resume(bucket, upload, file) {
  const name = baseName(upload.key), prefix = parentOf(upload.key);
  const isSame = upload.checksum ? upload.checksum === await firstChecksum(file) : file.name === name;
  if (!isSame) throw new Error(t("This is not the file that was being uploaded as “{}”.", name));
  if (!upload.checksum) await discard(bucket, upload); // it has no part by which the queue could find it
  enqueue(bucket, prefix, [[name, file]]);
  navigate("files", {bucket, prefix});
}

/** @param {string} bucket @param {Upload[]} uploads */
const discardButton = (bucket, uploads) => longAction(t("Discard"), {
  icon: "trash", danger: true, title: t("Discard {}", describe(uploads)),
  description: t("This frees {}. An upload that is still running on another device will fail.", size(totalBytes(uploads))),
}, (_, {signal}) => forEachLimited(uploads, PARALLEL_REQUESTS, upload => discard(bucket, upload, signal)));
