// @ts-nocheck
// Uploads. A large file is uploaded in parts; a repeated upload skips the parts that are already stored.

import {all, base64, s3, text} from "./s3.js";
import {sha256} from "./session.js";

const PART_BYTES = 8 << 20, PARTS_MAX = 10_000;

/** Stores a file; `progress` is called with the number of bytes uploaded so far. */
export async function upload(bucket, key, file, progress) {
  const resource = `${bucket}/${key}`, type = {"content-type": file.type || "application/octet-stream"};
  if (file.size <= PART_BYTES) return s3("PUT", resource, {}, await file.arrayBuffer(), type);
  const size = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX));
  const part = number => file.slice((number - 1) * size, number * size).arrayBuffer();
  const {uploadId, storedParts} = await findInterrupted(bucket, key, base64(await sha256(await part(1)))) ?? await createUpload(resource, type);
  let parts = "";
  for (let number = 1; (number - 1) * size < file.size; number++) {
    const data = await part(number), checksum = base64(await sha256(data));
    const etag = storedParts.get(`${number} ${checksum}`)
      ?? (await s3("PUT", resource, {uploadId, partNumber: number}, data)).header("etag");
    parts += `<Part><PartNumber>${number}</PartNumber><ETag>${etag}</ETag><ChecksumSHA256>${checksum}</ChecksumSHA256></Part>`;
    progress(number * size);
  }
  return s3("POST", resource, {uploadId}, `<CompleteMultipartUpload>${parts}</CompleteMultipartUpload>`);
}

async function createUpload(resource, type) {
  const {xml} = await s3("POST", resource, {uploads: ""}, undefined, {...type, "x-amz-checksum-algorithm": "SHA256"});
  return {uploadId: text(xml, "UploadId"), storedParts: new Map()};
}

/** Finds an unfinished upload of `key` whose first part has this checksum. Returns its ID, and the ETags
 * of its parts by part number and checksum. */
async function findInterrupted(bucket, key, firstChecksum) {
  const listing = await s3("GET", bucket, {uploads: "", prefix: key}).catch(() => null); // a policy may forbid it
  for (const entry of listing ? all(listing.xml, "Upload").filter(item => text(item, "Key") === key) : []) {
    const uploadId = text(entry, "UploadId"), storedParts = new Map();
    for (let marker = "0"; marker;) {
      const {xml} = await s3("GET", `${bucket}/${key}`, {uploadId, "part-number-marker": marker});
      for (const part of all(xml, "Part")) {
        storedParts.set(`${text(part, "PartNumber")} ${text(part, "ChecksumSHA256")}`, text(part, "ETag"));
      }
      marker = text(xml, "IsTruncated") === "true" && text(xml, "NextPartNumberMarker");
    }
    if (storedParts.has(`1 ${firstChecksum}`)) return {uploadId, storedParts};
  }
}

/** The dropped files as [path, file], with all files of dropped folders. */
export async function droppedFiles(transfer) {
  const entries = [...transfer.items].map(item => item.webkitGetAsEntry()).filter(Boolean), files = [];
  if (!entries.length) return [...transfer.files].map(file => [file.name, file]);
  for (const entry of entries) {
    if (entry.isFile) {
      files.push([entry.fullPath.slice(1), await new Promise(entry.file.bind(entry))]);
      continue;
    }
    const reader = entry.createReader();
    for (let batch; (batch = await new Promise(reader.readEntries.bind(reader))).length;) entries.push(...batch);
  }
  return files;
}
