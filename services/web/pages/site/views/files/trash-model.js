// Derives the content of a trash from the versions in its bucket. docs/internals/console.md explains the rules.

/** @import {History, Version} from "./versions.js" */
/**
 * @typedef {object} Item A deleted file with its older versions, or the older versions of an existing file.
 * @property {Version[]} versions The newest first.
 * @property {Version[]} markers The delete markers directly above the versions. An existing file has none.
 * @property {number} removedMs
 */
/**
 * @typedef {object} Deletion A row of the trash: one item, or the items that were deleted with a folder.
 * @property {string} key
 * @property {boolean} isFolder
 * @property {number} bytes
 * @property {number} modifiedMs The time of the deletion.
 * @property {Item[]} items
 * @property {Version} [start] The marker with which the console began to delete the folder.
 */

/** The console is assumed to delete a folder within this time. */
const DELETION_MS_MAX = 3600e3;
/** Other clients do not mark the start of a deletion, so a longer pause separates two deletions. */
const PAUSE_MS_MAX = 10e3;

/** @param {{bytes: number}[]} parts */
export const totalBytes = parts => parts.reduce((sum, {bytes}) => sum + bytes, 0);
/** @param {Item} item */
export const keyOf = item => item.versions[0].key;
/** The folders that contain a key, the outermost first. A folder contains itself. @param {string} key */
export const foldersOf = key => [...key.matchAll(/\//g)].map(match => key.slice(0, match.index + 1));

/** @param {History} history */
export function itemsOf(history) {
  /** @type {Item[]} */
  const items = [];
  /** @type {Version[]} */
  const markers = [];
  for (const [index, version] of history.entries()) {
    if (version.isMarker) markers.push(version);
    else if (markers.length || index === 1) {
      // A folder's own object belongs to the deletion that its second marker starts.
      const successor = (version.key.endsWith("/") && markers.at(-2)) || history[index - 1];
      items.push({versions: [version], markers: markers.splice(0), removedMs: successor.modifiedMs});
    } else items.at(-1)?.versions.push(version);
  }
  return items;
}

/** @param {Item[]} items The first one was deleted first. @param {Version} [start] @returns {Deletion} */
export function deletionOf(items, start) {
  const first = keyOf(items[0]), containsAll = (/** @type {string} */ folder) => items.every(item => keyOf(item).startsWith(folder));
  const key = start?.key ?? (items.length > 1 && foldersOf(first).findLast(containsAll) || first);
  const modifiedMs = start?.modifiedMs ?? items[0].removedMs;
  return {key, isFolder: key.endsWith("/"), bytes: totalBytes(items.flatMap(item => item.versions)), modifiedMs, items, start};
}

/** The rows of the trash, the newest first. @param {History[]} histories */
export function deletionsOf(histories) {
  const existing = new Set(histories.flatMap(([newest]) => newest.isMarker ? [] : foldersOf(newest.key)));
  const starts = new Map(histories.filter(([{key}]) => key.endsWith("/"))
    .map(history => [history[0].key, history.filter((version, index) => version.isMarker && history[index + 1]?.isMarker)]));
  /** The last deletion of a folder that began while the file was in it. @param {Item} item */
  const startOf = ({versions: [file], removedMs}) => foldersOf(file.key).flatMap(folder => starts.get(folder) ?? [])
    .filter(({modifiedMs}) => file.modifiedMs <= modifiedMs && modifiedMs <= removedMs && removedMs < modifiedMs + DELETION_MS_MAX)
    .sort((a, b) => b.modifiedMs - a.modifiedMs).at(0);
  /** @type {{items: Item[], start?: Version}[]} */
  const groups = [];
  /** @type {Map<Version | string | Item, Item[]>} The newest group of each start, and of each folder that no longer exists. */
  const open = new Map();
  for (const item of histories.flatMap(itemsOf).sort((a, b) => a.removedMs - b.removedMs)) {
    const start = item.markers.length ? startOf(item) : undefined;
    const id = start ?? foldersOf(keyOf(item)).find(folder => !existing.has(folder)) ?? item, group = open.get(id);
    if (group && (start || item.removedMs - group[group.length - 1].removedMs <= PAUSE_MS_MAX)) group.push(item);
    else {
      const items = [item];
      open.set(id, items);
      groups.push({items, start});
    }
  }
  return groups.reverse().map(({items, start}) => deletionOf(items, start));
}
