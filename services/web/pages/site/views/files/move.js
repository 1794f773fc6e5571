// Renames and moves files and folders, one object at a time.

import {ignore, pathOf, s3} from "../../s3.js";
import {number, size, sizeLimit, translator} from "../../ui.js";
import {checkWritable, forEachLimited, objectsOf} from "./listing.js";
import {addRecord, recordName, removeRecord} from "./move-journal.js";
import {PARALLEL_REQUESTS, copyObject} from "./operations.js";
import {trashDays} from "./trash-settings.js";
import {historiesOf} from "./versions.js";

const t = await translator("files");

/** @import {Entry} from "./listing.js" */
/** @import {Move} from "./move-journal.js" */
/** @import {Progress} from "./operations.js" */
/** @typedef {Entry & {hidesVersion?: boolean}} Source An object. Only in a bucket with a trash does it have a `versionId`. */

const COPY_BYTES_MAX = 5 * 2 ** 30, IF_ABSENT = {"if-none-match": "*"};

/**
 * Gives each entry its new key. It never replaces a file. If it is interrupted, each file is in at least
 * one of the two places, and the same call finishes the move.
 * @param {string} bucket @param {Move[]} requested @param {Progress} progress
 */
export async function moveEntries(bucket, requested, progress) {
  const moves = requested.filter(({key, target}) => target !== key);
  // If a folder and its target overlapped, the listing could return a file again after its move.
  const overlaps = (/** @type {Move} */ folder) => folder.key.startsWith(folder.target) || moves.some(({target}) => target.startsWith(folder.key));
  if (moves.some(move => move.isFolder && overlaps(move))) throw new Error(t("A folder cannot be moved into itself."));
  for (const {target} of moves) checkWritable(target);
  const name = await recordName(bucket, moves), hasTrash = await trashDays(bucket) > 0;
  await navigator.locks.request(name, {signal: progress.signal}, async () => {
    const mover = new Mover(bucket, moves, {hasTrash, isResumed: addRecord(name, moves)}, progress);
    await mover.run().catch(error => {
      if (!mover.isResumed && !mover.mayHaveWritten) removeRecord(name);
      throw error;
    });
    removeRecord(name);
  });
}

class Mover {
  count = 0;
  mayHaveWritten = false;

  /** @param {string} bucket @param {Move[]} moves @param {{hasTrash: boolean, isResumed: boolean}} state @param {Progress} progress */
  constructor(bucket, moves, {hasTrash, isResumed}, progress) {
    this.bucket = bucket;
    this.moves = moves;
    this.hasTrash = hasTrash;
    this.canRename = !hasTrash;
    this.isResumed = isResumed;
    this.progress = progress;
    this.folders = moves.filter(move => move.isFolder);
    this.targets = new Map(moves.map(({key, target}) => [key, target]));
  }

  async run() {
    for await (const objects of objectsOf(this.bucket, this.moves, this.progress.signal)) {
      /** @type {Source[]} */
      const postponed = [];
      await forEachLimited(this.hasTrash ? await this.withVersions(objects) : objects, PARALLEL_REQUESTS, async source => {
        if (await this.move(source).catch(ignore("QuotaExceeded")) === null) postponed.push(source);
      });
      // A copy counts towards the quota until its source is removed, so a file may fit only on its own.
      for (const source of postponed) {
        if (await this.move(source).catch(ignore("QuotaExceeded")) !== null) continue;
        throw new Error(t("Moving “{}” needs {} of free quota. Make room, and try again.", source.key, size(source.bytes)));
      }
    }
  }

  /** Adds the current version to each object that has not changed. @param {Entry[]} objects @returns {Promise<Source[]>} */
  async withVersions(objects) {
    const sources = new Map(objects.map(object => [object.key, /** @type {Source} */ (object)]));
    for await (const page of historiesOf(this.bucket, [...sources.keys()], this.progress.signal)) {
      for (const [current, older] of page) {
        if (current.etag === sources.get(current.key)?.etag) sources.set(current.key, {...current, hidesVersion: older && !older.isMarker});
      }
    }
    return [...sources.values()];
  }

  /** @param {Source} source */
  async move(source) {
    const folder = this.folders.find(({key}) => source.key.startsWith(key));
    const key = folder ? folder.target + source.key.slice(folder.key.length) : this.targets.get(source.key) ?? source.key;
    if (!this.canRename && source.bytes > COPY_BYTES_MAX) {
      throw new Error(t("“{}” is larger than {}. Move it with an S3 application.", source.key, sizeLimit(COPY_BYTES_MAX)));
    }
    const sourceRemains = await this.renameOrCopy(source, key).catch(async error => {
      this.mayHaveWritten ||= !(error.status < 500);
      if (error.status === 404 && this.isResumed) return false; // the first attempt has moved it
      if (error.status !== 412) throw error;
      if (key.endsWith("/") && !source.bytes) return true; // two folders merge
      // The first attempt may have stopped between the copy and the removal.
      if (this.isResumed && (await s3("HEAD", `${this.bucket}/${key}`).catch(() => null))?.header("etag") === (source.etag ?? null)) return true;
      throw new Error(t("“{}” already exists, or “{}” has just changed. It was not moved.", key, source.key));
    });
    this.mayHaveWritten = true;
    if (sourceRemains) await this.remove(source);
    this.progress.report(t("Moved so far: {}", number(++this.count)));
  }

  /** Returns whether it has made a copy. @param {Source} source @param {string} key */
  async renameOrCopy(source, key) {
    const from = `${this.bucket}/${source.key}`, to = `${this.bucket}/${key}`, {signal} = this.progress;
    const rename = () => s3("PUT", to, {renameObject: ""}, undefined, {...IF_ABSENT, "x-amz-rename-source": pathOf(from)}, {signal});
    // A bucket with versions has no atomic rename.
    if (this.canRename && await rename().catch(ignore("InvalidBucketState"))) return false;
    this.canRename = false;
    signal.throwIfAborted();
    await copyObject(from, to, {headers: {...IF_ABSENT, "x-amz-copy-source-if-match": source.etag ?? "*"}});
    return true;
  }

  /** Removes the source of a copy, without putting it into the trash. @param {Source} source */
  async remove({key, etag, versionId, hidesVersion}) {
    const resource = `${this.bucket}/${key}`;
    // Without a delete marker, the older version would become the current one.
    if (!versionId || hidesVersion) await s3("DELETE", resource, {}, undefined, {"if-match": etag ?? "*"});
    if (versionId) await s3("DELETE", resource, {versionId});
  }
}
