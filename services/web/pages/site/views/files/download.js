// Downloads one file, or any number of files as zip archives.

import {presign} from "../../s3.js";
import {checkSession} from "../../session.js";
import {h, number, size, translator} from "../../ui.js";
import {baseName, forEachLimited} from "./listing.js";
import {PARALLEL_REQUESTS} from "./operations.js";
import {ZIP_BYTES_MAX, ZIP_FILES_MAX, zip} from "./zip.js";

const t = await translator("files");

/** @import {Entry} from "./listing.js" */
/** @typedef {Entry & {bucket: string, path: string}} Source A file, with its path in the archive. */

const URL_LIFETIME_S = 3600, BLOB_LIFETIME_MS = 60_000;

/** @param {string} href @param {string} name */
const save = (href, name) => h("a", {href, download: name, ...!href.startsWith("blob:") && {target: "_blank"}}).click();

/** @param {string} bucket @param {string} key @param {string} [versionId] */
export async function downloadFile(bucket, key, versionId) {
  await checkSession(); // the browser would show the refusal in place of the console
  save(await presign(`${bucket}/${key}`, URL_LIFETIME_S, {versionId, "response-content-disposition": "attachment"}), baseName(key));
}

/** @param {string} bucket @param {AsyncIterable<Entry[]>} batches @param {(key: string) => string} pathOf @returns {Promise<Source[]>} */
export async function sourcesOf(bucket, batches, pathOf) {
  const sources = [];
  for await (const batch of batches) sources.push(...batch.map(entry => ({...entry, bucket, path: pathOf(entry.key)})));
  return sources;
}

/** Divides files into the parts that fit an archive. @param {Source[]} sources */
function divide(sources) {
  /** @type {Source[][]} */
  const parts = [[]];
  let bytes = 0;
  for (const source of sources) {
    if (parts[parts.length - 1].length >= ZIP_FILES_MAX || bytes + source.bytes > ZIP_BYTES_MAX) {
      parts.push([]);
      bytes = 0;
    }
    parts[parts.length - 1].push(source);
    bytes += source.bytes;
  }
  return parts;
}

/**
 * Saves files as zip archives. It saves all that it can, and then fails if a file was unreadable or too large.
 * @param {string} name @param {Source[]} sources @param {import("./zip.js").Member[]} additions For the first archive.
 * @param {import("./operations.js").Progress} progress
 */
export async function saveArchives(name, sources, additions, {signal, report}) {
  const fitting = sources.filter(source => source.bytes <= ZIP_BYTES_MAX), missing = sources.filter(source => source.bytes > ZIP_BYTES_MAX);
  const parts = divide(fitting), total = fitting.reduce((sum, source) => sum + source.bytes, 0);
  let received = 0;
  for (const [index, part] of parts.entries()) {
    const files = index === 0 ? [...additions] : [];
    await forEachLimited(part, PARALLEL_REQUESTS, async source => {
      const url = await presign(`${source.bucket}/${source.key}`, URL_LIFETIME_S).catch(() => null); // a key that browsers cannot request
      const response = url ? await fetch(url, {signal, cache: "no-store"}) : null;
      if (response?.status === 403) await checkSession();
      if (response?.ok) files.push({...source, blob: await response.blob()});
      else missing.push(source);
      report(t("{} of {}", size(received += source.bytes), size(total)));
    });
    if (index === parts.length - 1 && missing.length) {
      files.push({path: "missing.txt", blob: new Blob(missing.map(({path}) => `${path}\n`)), modifiedMs: Date.now()});
    }
    const archive = await zip(files);
    signal.throwIfAborted();
    const href = URL.createObjectURL(archive);
    save(href, parts.length > 1 ? `${name}-${index + 1}.zip` : `${name}.zip`);
    setTimeout(() => URL.revokeObjectURL(href), BLOB_LIFETIME_MS);
  }
  if (missing.length) {
    throw new Error(t("Files that are unreadable or too large for an archive: {}. They are listed in missing.txt; download them one by one.", number(missing.length)));
  }
}
