// Uploads one file. A large file is uploaded in parts; a repeated upload skips the parts that are already stored.

import {S3Error, all, base64, s3, text} from "../../s3.js";
import {sha256} from "../../session.js";
import {checkWritable} from "./listing.js";
import {typeOf} from "./text-type.js";

const PART_BYTES = 8 << 20, PARTS_MAX = 10_000;
/** The node aborts old uploads with this header (metadata-state/src/console_uploads.rs). */
const FROM_CONSOLE = {"x-amz-meta-trousseau-console": "1"};
/** @type {Set<string>} The resources that this tab is uploading. */
const running = new Set();

/** @param {string} bucket @param {string} key */
export const isUploading = (bucket, key) => running.has(`${bucket}/${key}`);
/** @param {File} file */
const partBytes = file => Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX));
/** The checksum of the first part, by which a file finds its unfinished upload. @param {File} file */
export const firstChecksum = async file => base64(await sha256(await file.slice(0, partBytes(file)).arrayBuffer()));

/**
 * Stores a file. Without `replace`, it fails with status 412 if the key exists.
 * @param {string} bucket @param {string} key @param {File} file
 * @param {{replace: boolean, signal: AbortSignal, onProgress: (sentBytes: number) => void}} options
 */
export function upload(bucket, key, file, options) {
  running.add(`${bucket}/${key}`);
  return send(bucket, key, file, options).finally(() => running.delete(`${bucket}/${key}`));
}

/** @param {string} bucket @param {string} key @param {File} file @param {Parameters<typeof upload>[3]} options */
async function send(bucket, key, file, {replace, signal, onProgress}) {
  checkWritable(key);
  const resource = `${bucket}/${key}`, type = {"content-type": await typeOf(file)};
  /** @type {Record<string, string>} */
  const condition = replace ? {} : {"if-none-match": "*"};
  // The condition decides. This check only avoids sending a large file in vain.
  if (!replace && file.size > PART_BYTES / 32 && await s3("HEAD", resource).catch(() => null)) throw new S3Error(key, 412, "PreconditionFailed");
  if (file.size <= PART_BYTES) return s3("PUT", resource, {}, await file.arrayBuffer(), {...type, ...condition}, {signal, onProgress});
  const size = partBytes(file);
  const part = (/** @type {number} */ number) => file.slice((number - 1) * size, number * size).arrayBuffer();
  const {uploadId, storedParts} = await findInterrupted(bucket, key, await firstChecksum(file)) ?? await createUpload(resource, type);
  let parts = "";
  try {
    for (let number = 1; (number - 1) * size < file.size; number++) {
      const data = await part(number), checksum = base64(await sha256(data));
      const options = {signal, onProgress: (/** @type {number} */ sent) => onProgress((number - 1) * size + sent)};
      const etag = storedParts.get(`${number} ${checksum}`)
        ?? (await s3("PUT", resource, {uploadId, partNumber: number}, data, {}, options)).header("etag");
      parts += `<Part><PartNumber>${number}</PartNumber><ETag>${etag}</ETag><ChecksumSHA256>${checksum}</ChecksumSHA256></Part>`;
    }
    return await s3("POST", resource, {uploadId}, `<CompleteMultipartUpload>${parts}</CompleteMultipartUpload>`, condition);
  } catch (error) {
    // Parts count towards the quota, so they are kept only if a retry can use them.
    if (signal.aborted || (error instanceof S3Error && error.status < 500)) await s3("DELETE", resource, {uploadId}).catch(() => null);
    throw error;
  }
}

/** @typedef {{uploadId: string, storedParts: Map<string, string>}} Upload The ETags of its parts, by "NUMBER CHECKSUM". */

/** @param {string} resource @param {Record<string, string>} type @returns {Promise<Upload>} */
async function createUpload(resource, type) {
  const {xml} = await s3("POST", resource, {uploads: ""}, undefined, {...type, ...FROM_CONSOLE, "x-amz-checksum-algorithm": "SHA256"});
  return {uploadId: text(xml, "UploadId"), storedParts: new Map()};
}

/**
 * Finds an unfinished upload of `key` whose first part has this checksum.
 * @param {string} bucket @param {string} key @param {string} checksum @returns {Promise<Upload | undefined>}
 */
async function findInterrupted(bucket, key, checksum) {
  const listing = await s3("GET", bucket, {uploads: "", prefix: key}).catch(() => null); // a policy may forbid it
  for (const entry of all(listing?.xml, "Upload").filter(item => text(item, "Key") === key)) {
    const uploadId = text(entry, "UploadId");
    const storedParts = new Map((await listParts(bucket, key, uploadId)).map(part => [`${part.number} ${part.checksum}`, part.etag]));
    if (storedParts.has(`1 ${checksum}`)) return {uploadId, storedParts};
  }
}

/** @param {string} bucket @param {string} key @param {string} uploadId */
export async function listParts(bucket, key, uploadId) {
  const parts = [];
  for (let marker = "0"; marker;) {
    const {xml} = await s3("GET", `${bucket}/${key}`, {uploadId, "part-number-marker": marker});
    parts.push(...all(xml, "Part"));
    marker = text(xml, "IsTruncated") === "true" ? text(xml, "NextPartNumberMarker") : "";
  }
  return parts.map(part => ({number: text(part, "PartNumber"), checksum: text(part, "ChecksumSHA256"), etag: text(part, "ETag"), bytes: Number(text(part, "Size"))}));
}
