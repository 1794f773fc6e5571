// Lists the versions of objects, grouped by key.

import {all, decodedText, s3, text} from "../../s3.js";

/** @typedef {{key: string, versionId: string, isMarker: boolean, bytes: number, modifiedMs: number, etag: string}} Version */
/** @typedef {Version[]} History All versions and delete markers of one key, the newest first. It is never empty. */

/**
 * The histories of the keys with a prefix, in pages that are never empty. The caller may delete the versions of a page.
 * @param {string} bucket @param {{prefix?: string, after?: string}} range @param {AbortSignal} [signal]
 */
export async function* histories(bucket, {prefix, after}, signal) {
  /** @type {import("../../s3.js").Query} */
  let position = {"key-marker": after};
  /** @type {History[]} */
  const pending = [];
  for (let isTruncated = true; isTruncated;) {
    const {xml} = await s3("GET", bucket, {versions: "", prefix, "encoding-type": "url", ...position}, undefined, {}, {signal});
    for (const entry of all(xml, "Version, DeleteMarker")) {
      const key = decodedText(entry, "Key");
      if (pending.at(-1)?.[0].key !== key) pending.push([]);
      pending.at(-1)?.push({
        key, versionId: text(entry, "VersionId"), isMarker: entry.localName === "DeleteMarker",
        bytes: Number(text(entry, "Size")), modifiedMs: Date.parse(text(entry, "LastModified")), etag: text(entry, "ETag"),
      });
    }
    isTruncated = text(xml, "IsTruncated") === "true";
    position = {"key-marker": decodedText(xml, "NextKeyMarker"), "version-id-marker": text(xml, "NextVersionIdMarker") || undefined};
    // The last key can continue in the next response.
    const page = pending.splice(0, pending.length - Number(isTruncated));
    if (page.length) yield page;
  }
}

/** The histories of those keys that exist, in pages. Neighbouring keys share a request. @param {string} bucket @param {string[]} keys @param {AbortSignal} [signal] */
export async function* historiesOf(bucket, keys, signal) {
  const wanted = new Set(keys.toSorted());
  /** @param {{prefix?: string, after?: string}} range */
  const take = async range => ((await histories(bucket, range, signal).next()).value ?? []).filter(([{key}]) => wanted.delete(key));
  for (const key of wanted) {
    const page = await take({prefix: key});
    wanted.delete(key);
    yield wanted.size ? [...page, ...await take({after: key})] : page;
  }
}
