// Lists and searches the objects of a bucket, one page at a time.

import {all, decodedText, s3, text} from "../../s3.js";
import {number, translator} from "../../ui.js";
import {searchMatches} from "./search-matches.js";

const t = await translator("files");

/**
 * @typedef {object} Entry An object, or a folder.
 * @property {string} key
 * @property {boolean} [isFolder]
 * @property {number} bytes
 * @property {number} modifiedMs
 * @property {string} [etag]
 * @property {string} [versionId] For a deleted file, its delete marker.
 */
/** @typedef {import("../../ui/data-table.js").Page<Entry>} Page */
/** @typedef {{bucket: string, prefix: string, deleted?: boolean, withDeploys?: boolean}} Place */

/** The deploys of a site. Changing them by hand would break it, so they are not listed. */
export const SITE_PREFIX = ".trousseau-site/";
const FIRST_PAGE_KEYS = 200, PAGE_KEYS = 1000;
/** A search reads this many names before it asks whether to go on. */
const SCAN_KEYS = 20_000;

/** Refuses a key among the deploys, where a file would be hidden, and deleted with old deploys. @param {string} key */
export function checkWritable(key) {
  if (key.startsWith(SITE_PREFIX)) throw new Error(t("The folder {} is reserved for sites.", SITE_PREFIX));
}

/** @param {string} key */
export const baseName = key => key.replace(/\/$/, "").split("/").at(-1) || "/";
/** The folder of a key, with its slash. @param {string} key */
export const parentOf = key => key.slice(0, key.replace(/\/$/, "").lastIndexOf("/") + 1);

/**
 * One request. `count` is the number of names that it has read, including those that are left out.
 * @param {Place} place @param {import("../../s3.js").Query} query @param {AbortSignal} [signal]
 */
async function listOnce({bucket, prefix, deleted, withDeploys}, query, signal) {
  const kind = deleted ? {versions: ""} : {"list-type": 2};
  const {xml} = await s3("GET", bucket, {...kind, prefix, "encoding-type": "url", "max-keys": PAGE_KEYS, ...query}, undefined, {}, {signal});
  const folders = all(xml, "CommonPrefixes").map(entry => ({key: decodedText(entry, "Prefix"), isFolder: true, bytes: -1, modifiedMs: 0}));
  const objects = deleted ? all(xml, "DeleteMarker").filter(entry => text(entry, "IsLatest") === "true") : all(xml, "Contents");
  /** @type {Entry[]} */
  const entries = [...folders, ...objects.map(entry => ({
    key: decodedText(entry, "Key"), bytes: Number(text(entry, "Size")), modifiedMs: Date.parse(text(entry, "LastModified")),
    etag: text(entry, "ETag"), versionId: text(entry, "VersionId"),
  }))];
  const marker = deleted
    ? {"key-marker": decodedText(xml, "NextKeyMarker"), "version-id-marker": text(xml, "NextVersionIdMarker") || undefined}
    : {"continuation-token": text(xml, "NextContinuationToken")};
  return {
    entries: entries.filter(entry => withDeploys || !entry.key.startsWith(SITE_PREFIX)), count: all(xml, "Key").length + folders.length,
    marker: text(xml, "IsTruncated") === "true" ? marker : undefined,
  };
}

/**
 * The entries of a folder whose names start with `start`. S3 finds them without a scan.
 * @param {Place} place @param {string} [start] @param {import("../../s3.js").Query} [query] @returns {Promise<Page>}
 */
export async function listFolder(place, start = "", query = {"max-keys": FIRST_PAGE_KEYS}) {
  const {entries, marker} = await listOnce({...place, prefix: place.prefix + start}, {delimiter: "/", ...query});
  return {
    // An empty object with the folder's own name only keeps the folder in existence.
    rows: entries.filter(entry => entry.key !== place.prefix || entry.bytes > 0),
    next: marker && (() => listFolder(place, start, marker)),
  };
}

/**
 * First the entries of the folder that start with `search`, then all files below it whose path contains it.
 * @param {Place} place @param {string} search @returns {Promise<Page>}
 */
export async function searchFolder(place, search) {
  const matches = searchMatches(place.prefix, search);
  /** @param {import("../../s3.js").Query} query @param {number} before @returns {Promise<Page>} */
  async function scan(query, before) {
    const {entries, marker, count} = await listOnce(place, query), scanned = before + count;
    const shouldPause = Math.floor(scanned / SCAN_KEYS) > Math.floor(before / SCAN_KEYS);
    return {
      rows: entries.flatMap(matches), next: marker && (() => scan(marker, scanned)),
      paused: shouldPause ? t("Searched {} names. A search for the start of a name is complete at once.", number(scanned)) : undefined,
    };
  }
  /** @param {Page} page @returns {Page} */
  const thenScan = ({rows, next}) => ({rows, next: next ? async () => thenScan(await next()) : () => scan({}, 0)});
  return thenScan(await listFolder(place, search));
}

/**
 * The objects that these entries stand for, with everything in their folders, in batches of at most 1,000.
 * @param {string} bucket @param {Entry[]} entries @param {AbortSignal} signal
 */
export async function* objectsOf(bucket, entries, signal) {
  const folders = entries.filter(entry => entry.isFolder);
  // The results of a search can contain a folder together with its files.
  const files = entries.filter(entry => !entry.isFolder && !folders.some(folder => entry.key.startsWith(folder.key)));
  for (let index = 0; index < files.length; index += PAGE_KEYS) yield files.slice(index, index + PAGE_KEYS);
  for (const {key: prefix} of folders) yield* objectsBelow({bucket, prefix}, signal);
}

/** All objects with a prefix, in batches of at most 1,000. @param {Place} place @param {AbortSignal} signal */
export async function* objectsBelow(place, signal) {
  /** @type {import("../../s3.js").Query | undefined} */
  let query = {};
  while (query) {
    const page = await listOnce(place, query, signal);
    if (page.entries.length) yield page.entries;
    query = page.marker;
  }
}

/**
 * Calls `work` for each item, with at most `limit` calls at a time. Starts no more after a failure.
 * @template T @param {T[]} items @param {number} limit @param {(item: T) => Promise<unknown>} work
 */
export async function forEachLimited(items, limit, work) {
  let next = 0;
  const results = await Promise.allSettled(Array.from({length: limit}, async () => {
    try {
      while (next < items.length) await work(items[next++]);
    } finally {
      next = items.length;
    }
  }));
  for (const result of results) if (result.status === "rejected") throw result.reason;
}
