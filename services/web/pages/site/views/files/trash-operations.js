// Restores and permanently deletes the content of a trash. Each operation lists the versions again, because the page may be old.

import {all, s3} from "../../s3.js";
import {number, plural, translator} from "../../ui.js";
import {copyObject, deleteObjects} from "./operations.js";
import {itemsOf, keyOf} from "./trash-model.js";
import {trashDays} from "./trash-settings.js";
import {histories, historiesOf} from "./versions.js";

const t = await translator("trash");

/** @import {Progress} from "./operations.js" */
/** @import {Deletion, Item} from "./trash-model.js" */
/** @import {Version} from "./versions.js" */

/** @param {Item} item */
const idOf = ({versions: [{key, versionId}]}) => `${versionId} ${key}`;

/** The items that are still in the trash, with the histories of their keys, in pages. @param {string} bucket @param {Item[]} items @param {AbortSignal} signal */
async function* reload(bucket, items, signal) {
  const ids = new Set(items.map(idOf));
  for await (const page of historiesOf(bucket, items.map(keyOf), signal)) {
    yield page.map(history => ({history, found: itemsOf(history).filter(item => ids.has(idOf(item)))})).filter(({found}) => found.length);
  }
}

/** Restores deleted files. A file whose name is taken stays in the trash. @param {string} bucket @param {Deletion[]} deletions @param {Progress} progress */
export async function restore(bucket, deletions, {signal, report}) {
  /** @type {string[]} */
  const taken = [];
  let count = 0;
  for await (const page of reload(bucket, deletions.flatMap(({items}) => items), signal)) {
    /** @type {Version[]} */
    const obsolete = [];
    for (const {history: [newest], found: [{versions: [file], markers}]} of page) {
      const resource = `${bucket}/${file.key}`;
      // Removing markers needs no quota, and cannot replace a file that arrives meanwhile.
      if (markers[0] === newest) obsolete.push(...markers);
      else if (newest.isMarker) {
        // A later file of this name is in the trash, too.
        await copyObject(resource, resource, {versionId: file.versionId, headers: {"if-none-match": "*"}});
        await deleteObjects(bucket, [file], signal);
      } else if (file.key.endsWith("/") && !file.bytes) obsolete.push(file); // two folders merge
      else taken.push(file.key);
    }
    await deleteObjects(bucket, obsolete, signal);
    report(t("Restored so far: {}", number((count += page.length) - taken.length)));
  }
  await removeStarts(bucket, deletions.flatMap(({start}) => start ?? []), signal);
  if (!count) throw new Error(t("This is no longer in the trash."));
  if (!taken.length) return;
  const problem = plural(taken.length, t("{} file stays in the trash, because a newer file has its name."), t("{} files stay in the trash, because newer files have their names."));
  throw new Error(`${problem} ${t("Rename “{}” first, or download the older file from the trash.", taken[0])}`);
}

/** Removes the marker pairs of restored folders, which would claim the files that are deleted next. @param {string} bucket @param {Version[]} starts @param {AbortSignal} signal */
async function removeStarts(bucket, starts, signal) {
  const ids = new Set(starts.map(({versionId}) => versionId));
  for await (const page of historiesOf(bucket, starts.map(({key}) => key), signal)) {
    await deleteObjects(bucket, page.flatMap(history => history.filter((version, index) => {
      const isOfPair = ids.has(version.versionId) || ids.has(history[index - 1]?.versionId);
      return isOfPair && version.isMarker && (history[index + 1]?.isMarker ?? true);
    })), signal);
  }
}

/** Deletes the markers last, so that an interruption brings no file back. @param {string} bucket @param {Version[]} versions @param {AbortSignal} signal */
async function deleteVersions(bucket, versions, signal) {
  await deleteObjects(bucket, versions.filter(({isMarker}) => !isMarker).reverse(), signal);
  await deleteObjects(bucket, versions.filter(({isMarker}) => isMarker), signal);
}

/** @param {string} bucket @param {Deletion[]} deletions @param {Progress} progress */
export async function deletePermanently(bucket, deletions, {signal, report}) {
  let count = 0;
  for await (const page of reload(bucket, deletions.flatMap(({items}) => items), signal)) {
    await deleteVersions(bucket, page.flatMap(({found}) => found).flatMap(({markers, versions}) => [...markers, ...versions]), signal);
    report(t("Deleted so far: {}", number(count += page.length)));
  }
  if (!count) throw new Error(t("This is no longer in the trash."));
}

/** Deletes everything except the current files. @param {string} bucket @param {Progress} progress */
export async function emptyTrash(bucket, {signal, report}) {
  let count = 0;
  for await (const page of histories(bucket, {}, signal)) {
    await deleteVersions(bucket, page.flatMap(history => history[0].isMarker ? history : history.slice(1)), signal);
    report(t("Deleted so far: {}", number(count += page.flatMap(itemsOf).length)));
  }
}

/** Whether the bucket has a trash, and no files outside it. @param {string} bucket */
export const hasOnlyTrash = async bucket =>
  await trashDays(bucket) > 0 && !all((await s3("GET", bucket, {"list-type": 2, "max-keys": 1, "encoding-type": "url"})).xml, "Contents").length;
