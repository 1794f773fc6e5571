// Downloads a shared folder or a user's buckets, whatever their size.

import {all, decodedText, presign, s3, text} from "../../s3.js";
import {h, number, size, translator} from "../../ui.js";
import {forEachLimited} from "../files/listing.js";
import {PARALLEL_REQUESTS} from "../files/operations.js";
import {ZIP_BYTES_MAX, ZIP_FILES_MAX, zip} from "../files/zip.js";

const t = await translator("links");

/** @import {Entry} from "../files/listing.js" */
/** @typedef {Entry & {reader: Reader, path: string}} Source A file, with its path in the archive. */

const URL_LIFETIME_S = 24 * 3600, BLOB_LIFETIME_MS = 60_000;

/** Reads the current objects of a bucket, including the deploys of its site. */
export class Reader {
  /** @param {string} bucket @param {string} [token] The session token of temporary credentials. */
  constructor(bucket, token) {
    this.bucket = bucket;
    this.token = token;
    /** @type {Record<string, string>} */
    this.headers = token ? {"x-amz-security-token": token} : {};
  }

  /** @param {string} key */
  head = key => s3("HEAD", `${this.bucket}/${key}`, {}, undefined, this.headers);

  /** @param {string} key @param {import("../../s3.js").Query} [query] */
  url = (key, query) => presign(`${this.bucket}/${key}`, URL_LIFETIME_S, {...query, "X-Amz-Security-Token": this.token});

  /** @param {string} key */
  downloadUrl = key => this.url(key, {"response-content-disposition": "attachment"});

  /** @param {string} key */
  download = async key => h("a", {href: await this.downloadUrl(key), target: "_blank"}).click();

  /** @param {string} prefix @param {string} [delimiter] @param {string} [after] The `next` of the previous page. */
  async list(prefix, delimiter, after) {
    const query = {"list-type": 2, "encoding-type": "url", prefix, delimiter, "continuation-token": after || undefined};
    const {xml} = await s3("GET", this.bucket, query, undefined, this.headers);
    /** @type {Entry[]} */
    const entries = [...all(xml, "CommonPrefixes"), ...all(xml, "Contents")].map(entry => ({
      key: decodedText(entry, "Key, Prefix"), isFolder: entry.localName !== "Contents",
      bytes: Number(text(entry, "Size")), modifiedMs: Date.parse(text(entry, "LastModified")),
    }));
    return {entries, next: text(xml, "NextContinuationToken")};
  }

  /** @param {string} prefix @param {AbortSignal} signal */
  async listAll(prefix, signal) {
    const entries = [];
    for (let after = ""; ;) {
      signal.throwIfAborted();
      const page = await this.list(prefix, undefined, after);
      entries.push(...page.entries);
      if (!(after = page.next)) return entries;
    }
  }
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
 * @param {string} name @param {Source[]} sources @param {import("../files/zip.js").Member[]} additions For the first archive.
 * @param {import("../files/operations.js").Progress} progress
 */
export async function saveArchives(name, sources, additions, {signal, report}) {
  const fitting = sources.filter(source => source.bytes <= ZIP_BYTES_MAX), missing = sources.filter(source => source.bytes > ZIP_BYTES_MAX);
  const parts = divide(fitting), total = fitting.reduce((sum, source) => sum + source.bytes, 0);
  let received = 0;
  for (const [index, part] of parts.entries()) {
    const files = index === 0 ? [...additions] : [];
    await forEachLimited(part, PARALLEL_REQUESTS, async source => {
      const url = await source.reader.url(source.key).catch(() => null); // a key that browsers cannot request
      const response = url ? await fetch(url, {signal, cache: "no-store"}) : null;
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
    h("a", {href, download: parts.length > 1 ? `${name}-${index + 1}.zip` : `${name}.zip`}).click();
    setTimeout(() => URL.revokeObjectURL(href), BLOB_LIFETIME_MS);
  }
  if (missing.length) {
    throw new Error(t("Files that are unreadable or too large for an archive: {}. They are listed in missing.txt; download them one by one.", number(missing.length)));
  }
}
