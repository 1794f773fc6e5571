// Uploads one file. A large file is uploaded in parts; a repeated upload skips the parts that are already stored.

import {S3Error, all, base64, s3, text} from "../../s3.js";
import {sha256} from "../../session.js";
import {checkWritable} from "./listing.js";

const PART_BYTES = 8 << 20, PARTS_MAX = 10_000;

/**
 * Stores a file. Without `replace`, it fails with status 412 if the key exists.
 * @param {string} bucket @param {string} key @param {File} file
 * @param {{replace: boolean, signal: AbortSignal, onProgress: (sentBytes: number) => void}} options
 */
export async function upload(bucket, key, file, {replace, signal, onProgress}) {
  checkWritable(key);
  const resource = `${bucket}/${key}`, type = {"content-type": file.type || "application/octet-stream"};
  /** @type {Record<string, string>} */
  const condition = replace ? {} : {"if-none-match": "*"};
  // The condition decides. This check only avoids sending a large file in vain.
  if (!replace && file.size > PART_BYTES / 32 && await s3("HEAD", resource).catch(() => null)) throw new S3Error(key, 412, "PreconditionFailed");
  if (file.size <= PART_BYTES) return s3("PUT", resource, {}, await file.arrayBuffer(), {...type, ...condition}, {signal, onProgress});
  const size = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX));
  const part = (/** @type {number} */ number) => file.slice((number - 1) * size, number * size).arrayBuffer();
  const {uploadId, storedParts} = await findInterrupted(bucket, key, base64(await sha256(await part(1)))) ?? await createUpload(resource, type);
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
  const {xml} = await s3("POST", resource, {uploads: ""}, undefined, {...type, "x-amz-checksum-algorithm": "SHA256"});
  return {uploadId: text(xml, "UploadId"), storedParts: new Map()};
}

/**
 * Finds an unfinished upload of `key` whose first part has this checksum.
 * @param {string} bucket @param {string} key @param {string} firstChecksum @returns {Promise<Upload | undefined>}
 */
async function findInterrupted(bucket, key, firstChecksum) {
  const listing = await s3("GET", bucket, {uploads: "", prefix: key}).catch(() => null); // a policy may forbid it
  for (const entry of all(listing?.xml, "Upload").filter(item => text(item, "Key") === key)) {
    const uploadId = text(entry, "UploadId"), storedParts = new Map();
    for (let marker = "0"; marker;) {
      const {xml} = await s3("GET", `${bucket}/${key}`, {uploadId, "part-number-marker": marker});
      for (const part of all(xml, "Part")) {
        storedParts.set(`${text(part, "PartNumber")} ${text(part, "ChecksumSHA256")}`, text(part, "ETag"));
      }
      marker = text(xml, "IsTruncated") === "true" ? text(xml, "NextPartNumberMarker") : "";
    }
    if (storedParts.has(`1 ${firstChecksum}`)) return {uploadId, storedParts};
  }
}
