// Selects the results of a search among all the objects below a folder.

import {fold} from "../../ui.js";

/** @import {Entry} from "./listing.js" */

/**
 * A function for `flatMap` that yields the matching files, and each matching subfolder of `prefix` once.
 * It leaves out the entries that start with exactly `search`, which S3 has already found.
 * @param {string} prefix @param {string} search @returns {(entry: Entry) => Entry[]}
 */
export function searchMatches(prefix, search) {
  const needle = fold(search);
  let lastFolder = "";
  return entry => {
    const path = entry.key.slice(prefix.length), folder = path.slice(0, path.indexOf("/") + 1), found = [];
    if (folder && folder !== lastFolder && fold(folder).includes(needle) && !folder.startsWith(search)) {
      found.push({key: prefix + folder, isFolder: true, bytes: -1, modifiedMs: 0});
    }
    lastFolder = folder;
    const isListed = path.startsWith(search) && !path.includes("/", search.length);
    if (!entry.key.endsWith("/") && !isListed && fold(path).includes(needle)) found.push(entry);
    return found;
  };
}
