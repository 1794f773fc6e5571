// Deletes and copies many objects. Each operation reports its progress, and stops when its signal aborts.

import {all, decodedText, escapeXml, ignore, pathOf, s3, text} from "../../s3.js";
import {number, translator} from "../../ui.js";
import {forEachLimited, objectsOf} from "./listing.js";
import {trashDays} from "./trash-settings.js";

const t = await translator("files");

/** @import {Entry} from "./listing.js" */
/** @typedef {{signal: AbortSignal, report: (text: string) => void}} Progress */

export const PARALLEL_REQUESTS = 4;
const BATCH_OBJECTS_MAX = 1000;
const ENCRYPTION_HEADERS = ["x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"];

/** @param {string} bucket @param {{key: string, versionId?: string}[]} objects At most 1,000. @param {AbortSignal} signal */
async function deleteBatch(bucket, objects, signal) {
  const list = objects.map(({key, versionId}) => `<Object><Key>${escapeXml(key)}</Key>${versionId ? `<VersionId>${versionId}</VersionId>` : ""}</Object>`);
  const {xml} = await s3("POST", bucket, {delete: ""}, `<Delete><Quiet>true</Quiet>${list.join("")}</Delete>`, {}, {signal});
  const [failure] = all(xml, "Error");
  if (failure) throw new Error(`${text(failure, "Key")}: ${text(failure, "Message")}`);
}

/** @param {string} bucket @param {{key: string, versionId?: string}[]} objects @param {AbortSignal} signal */
export async function deleteObjects(bucket, objects, signal) {
  for (let index = 0; index < objects.length; index += BATCH_OBJECTS_MAX) await deleteBatch(bucket, objects.slice(index, index + BATCH_OBJECTS_MAX), signal);
}

/** @param {string} bucket @param {Entry[]} entries @param {Progress} progress */
export async function deleteEntries(bucket, entries, {signal, report}) {
  const folders = entries.filter(entry => entry.isFolder);
  if (folders.length && await trashDays(bucket)) {
    // Two delete markers on a folder's key tell the trash when its deletion began. A full quota must not prevent the deletion.
    const mark = (/** @type {Entry} */ {key}) => s3("DELETE", `${bucket}/${key}`, {}, undefined, {}, {signal});
    await forEachLimited(folders, PARALLEL_REQUESTS, folder => mark(folder).then(() => mark(folder)).catch(ignore("QuotaExceeded")));
  }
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
