// Deletes, moves and downloads many objects. Each operation reports its progress, and stops when its signal aborts.

import {S3Error, all, decodedText, escapeXml, pathOf, presign, s3, text} from "../../s3.js";
import {h, number, size, sizeLimit, translator} from "../../ui.js";
import {baseName, checkWritable, forEachLimited, objectsOf} from "./listing.js";
import {ZIP_BYTES_MAX, ZIP_FILES_MAX, zip} from "./zip.js";

const t = await translator("files");

/** @import {Entry} from "./listing.js" */
/** @typedef {{signal: AbortSignal, report: (text: string) => void}} Progress */

const PARALLEL_REQUESTS = 4;
const ENCRYPTION_HEADERS = ["x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"];

/** @param {string} bucket @param {{key: string, versionId?: string}[]} objects At most 1,000. @param {AbortSignal} signal */
async function deleteBatch(bucket, objects, signal) {
  const list = objects.map(({key, versionId}) => `<Object><Key>${escapeXml(key)}</Key>${versionId ? `<VersionId>${versionId}</VersionId>` : ""}</Object>`);
  const {xml} = await s3("POST", bucket, {delete: ""}, `<Delete><Quiet>true</Quiet>${list.join("")}</Delete>`, {}, {signal});
  const [failure] = all(xml, "Error");
  if (failure) throw new Error(`${text(failure, "Key")}: ${text(failure, "Message")}`);
}

/** @param {string} bucket @param {Entry[]} entries @param {Progress} progress */
export async function deleteEntries(bucket, entries, {signal, report}) {
  let count = 0;
  for await (const objects of objectsOf(bucket, entries, signal)) {
    await deleteBatch(bucket, objects, signal);
    report(t("Deleted so far: {}", number(count += objects.length)));
  }
}

/** Deletes all versions of all objects, and all unfinished uploads. @param {string} bucket @param {Progress} progress */
export async function emptyBucket(bucket, {signal, report}) {
  const list = async (/** @type {string} */ kind) => (await s3("GET", bucket, {[kind]: "", "encoding-type": "url"}, undefined, {}, {signal})).xml;
  for (let count = 0, versions; (versions = all(await list("versions"), "Version, DeleteMarker")).length;) {
    await deleteBatch(bucket, versions.map(entry => ({key: decodedText(entry, "Key"), versionId: text(entry, "VersionId")})), signal);
    report(t("Deleted so far: {}", number(count += versions.length)));
  }
  for (let uploads; (uploads = all(await list("uploads"), "Upload")).length;) {
    await forEachLimited(uploads, PARALLEL_REQUESTS, entry => s3("DELETE", `${bucket}/${decodedText(entry, "Key")}`, {uploadId: text(entry, "UploadId")}));
  }
}

/**
 * Copies an object on the node. Without the source's encryption headers, the copy would get the bucket's default.
 * @param {string} from @param {string} to @param {{versionId?: string, headers?: Record<string, string>}} options
 */
export async function copyObject(from, to, {versionId, headers}) {
  const {header} = await s3("HEAD", from, {versionId});
  const encryption = Object.fromEntries(ENCRYPTION_HEADERS.filter(header).map(name => [name, header(name)]));
  const source = pathOf(from) + (versionId ? `?versionId=${versionId}` : "");
  return s3("PUT", to, {}, undefined, {...headers, ...encryption, "x-amz-copy-source": source});
}

/**
 * Gives each entry the key that `target` returns. It never replaces a file. If it is interrupted, each
 * file is in at least one of the two places.
 * @param {string} bucket @param {Entry[]} entries @param {(entry: Entry) => string} target @param {Progress} progress
 */
export async function moveEntries(bucket, entries, target, {signal, report}) {
  const moves = entries.filter(entry => target(entry) !== entry.key), folders = moves.filter(entry => entry.isFolder);
  // If a folder and its target overlapped, the listing could return a file again after its move.
  const overlaps = (/** @type {Entry} */ folder) => folder.key.startsWith(target(folder)) || moves.some(entry => target(entry).startsWith(folder.key));
  if (folders.some(overlaps)) throw new Error(t("A folder cannot be moved into itself."));
  for (const entry of moves) checkWritable(target(entry));
  let count = 0, canRename = true;
  const remove = (/** @type {Entry} */ {key, etag}) => s3("DELETE", `${bucket}/${key}`, {}, undefined, {"if-match": etag ?? "*"});
  /** @param {Entry} object @param {string} key */
  async function move(object, key) {
    const from = `${bucket}/${object.key}`, to = `${bucket}/${key}`, condition = {"if-none-match": "*"};
    try {
      if (canRename) return await s3("PUT", to, {renameObject: ""}, undefined, {...condition, "x-amz-rename-source": pathOf(from)}, {signal});
    } catch (error) {
      // A bucket with versions has no atomic rename.
      if (!(error instanceof S3Error && error.code === "InvalidBucketState")) throw error;
      canRename = false;
    }
    signal.throwIfAborted();
    await copyObject(from, to, {headers: {...condition, "x-amz-copy-source-if-match": object.etag ?? "*"}});
    return remove(object);
  }
  for await (const objects of objectsOf(bucket, moves, signal)) {
    await forEachLimited(objects, PARALLEL_REQUESTS, async object => {
      const folder = folders.find(entry => object.key.startsWith(entry.key));
      const key = folder ? target(folder) + object.key.slice(folder.key.length) : target(object);
      await move(object, key).catch(error => {
        if (error.status !== 412) throw error;
        if (key.endsWith("/") && !object.bytes) return remove(object); // two folders merge
        throw new Error(t("“{}” already exists, or “{}” has just changed. It was not moved.", key, object.key));
      });
      report(t("Moved so far: {}", number(++count)));
    });
  }
}

/** @param {string} href @param {string} name */
const save = (href, name) => h("a", {href, download: name, ...!href.startsWith("blob:") && {target: "_blank"}}).click();

/** @param {string} bucket @param {string} key @param {string} [versionId] */
export async function downloadFile(bucket, key, versionId) {
  save(await presign(`${bucket}/${key}`, 3600, {versionId, "response-content-disposition": "attachment"}), baseName(key));
}

/** Saves the entries as a zip archive. @param {string} bucket @param {string} prefix @param {Entry[]} entries @param {Progress} progress */
export async function downloadArchive(bucket, prefix, entries, {signal, report}) {
  /** @type {Entry[]} */
  const objects = [];
  let total = 0, received = 0;
  for await (const batch of objectsOf(bucket, entries, signal)) {
    objects.push(...batch);
    total = batch.reduce((sum, object) => sum + object.bytes, total);
    if (objects.length > ZIP_FILES_MAX || total > ZIP_BYTES_MAX) {
      throw new Error(t("An archive can have at most {} files and {}. Use the command instead.", number(ZIP_FILES_MAX), sizeLimit(ZIP_BYTES_MAX)));
    }
  }
  /** @type {Parameters<typeof zip>[0]} */
  const files = [];
  await forEachLimited(objects, PARALLEL_REQUESTS, async ({key, modifiedMs}) => {
    const response = await fetch(await presign(`${bucket}/${key}`, 3600), {signal, cache: "no-store"});
    if (!response.ok) throw new Error(`${key}: HTTP ${response.status}`);
    const blob = await response.blob();
    files.push({path: key.slice(prefix.length), blob, modifiedMs});
    report(t("{} of {}", size(received += blob.size), size(total)));
  });
  const url = URL.createObjectURL(await zip(files));
  signal.throwIfAborted();
  save(url, `${baseName(entries.length === 1 ? entries[0].key : prefix || bucket)}.zip`);
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
