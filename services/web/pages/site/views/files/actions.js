// The dialogs that act on files and folders.

import {all, decodedText, s3, text} from "../../s3.js";
import {action, button, deferred, field, fill, h, icon, openAction, plural, refresh, translator} from "../../ui.js";
import {bucketLabel} from "../bucket/names.js";
import {downloadFile, saveArchives, sourcesOf} from "./download.js";
import {baseName, checkWritable, listFolder, objectsOf, parentOf} from "./listing.js";
import {moveEntries} from "./move.js";
import {deleteEntries} from "./operations.js";
import {trashDays} from "./trash-settings.js";

const t = await translator("files");

/** @import {Entry} from "./listing.js" */
/** @import {Progress} from "./operations.js" */
/** @import {ActionOptions} from "../../ui/dialogs.js" */
/** @import {Values} from "../../ui/forms.js" */

/** No slash, and neither `.` nor `..`. */
const NAME_PATTERN = "(?!\\.\\.?$)[^\\/]+";

/**
 * An action that may take long. Its dialog shows the progress, and closing it stops the work.
 * @param {string} label @param {ActionOptions & import("../../ui/buttons.js").Look} options
 * @param {(values: Values, progress: Progress) => Promise<unknown>} work
 */
export const longAction = (label, options, work) => button(label, () => {
  const controller = new AbortController(), state = h("div", {class: "working", hidden: true}), line = h("small", {});
  fill(state, h("progress", {"aria-label": label}), line);
  /** @param {Values} values */
  async function run(values) {
    state.hidden = false;
    try {
      await work(values, {signal: controller.signal, report: progress => fill(line, progress)});
    } catch (error) {
      refresh(); // a part of the work may be done
      throw error === controller.signal.reason ? new Error(t("Stopped. A part of the work may be done.")) : error;
    } finally {
      state.hidden = true;
    }
  }
  openAction(label, {...options, fields: () => [options.fields?.(), state], run}).addEventListener("close", () => controller.abort());
}, {...options, kind: options.danger ? "danger" : undefined});

/** @param {Entry[]} entries */
export const describe = entries => entries.length === 1 ? t("“{}”", baseName(entries[0].key)) : plural(entries.length, t("{} item"), t("{} items"));

/**
 * The source argument and the options with which aws-cli selects these entries. A long selection is abbreviated.
 * @param {string} bucket @param {string} prefix @param {Entry[]} entries
 */
function selection(bucket, prefix, entries) {
  if (entries.length === 1) return {source: `s3://${bucket}/${entries[0].key}`, options: entries[0].isFolder && "--recursive"};
  const includes = entries.slice(0, 3).map(({key, isFolder}) => ["--include", key.slice(prefix.length).replace(/[*?[]/g, "[$&]") + (isFolder ? "*" : "")]);
  return {source: `s3://${bucket}/${prefix}`, options: ["--recursive", "--exclude", "*", includes, entries.length > 3 && "..."]};
}

/** @param {string} bucket @param {string} prefix @param {Entry[]} entries */
export function downloadButton(bucket, prefix, entries) {
  if (entries.length === 1 && !entries[0].isFolder) return button(t("Download"), () => downloadFile(bucket, entries[0].key), {icon: "download"});
  const {source, options} = selection(bucket, prefix, entries);
  return longAction(t("Download"), {
    icon: "download", title: t("Download {}", describe(entries)),
    description: t("Your browser collects the files into a zip archive, or into several if they are large."),
    args: () => ["aws", "s3", "cp", source, ".", options], after() {},
  }, async (_, progress) => {
    const sources = await sourcesOf(bucket, objectsOf(bucket, entries, progress.signal), key => key.slice(prefix.length));
    await saveArchives(baseName(entries.length === 1 ? entries[0].key : prefix || bucketLabel(bucket)), sources, [], progress);
  });
}

/** @param {string} bucket @param {string} prefix @param {Entry[]} entries @param {ActionOptions["after"]} [after] */
export function deleteButton(bucket, prefix, entries, after) {
  const {source, options} = selection(bucket, prefix, entries);
  return longAction(t("Delete"), {
    icon: "trash", danger: true, title: t("Delete {}", describe(entries)), after,
    description: entries.some(entry => entry.isFolder) && t("Folders are deleted with everything in them."),
    fields: () => deferred(trashDays(bucket).then(days => h("div", {class: "description"}, days
      ? plural(days, t("You can restore files from the trash for {} day."), t("You can restore files from the trash for {} days."))
      : t("Deleted files can be restored only if versioning is enabled.")))),
    args: () => ["aws", "s3", "rm", source, options],
  }, (_, progress) => deleteEntries(bucket, entries, progress));
}

/** @param {string} bucket @param {Entry} entry @param {(key: string) => unknown} [after] Gets the new key. */
export function renameButton(bucket, entry, after = refresh) {
  const {source, options} = selection(bucket, "", [entry]);
  const target = (/** @type {Values} */ {name}) => parentOf(entry.key) + name + (entry.isFolder ? "/" : "");
  return longAction(t("Rename"), {
    icon: "edit", title: t("Rename {}", describe([entry])), after: (_, values) => after(target(values)),
    fields: () => field(t("New name"), "name", {value: baseName(entry.key), pattern: NAME_PATTERN, title: t("A name cannot contain a slash.")}),
    args: values => ["aws", "s3", "mv", source, `s3://${bucket}/${target(values)}`, options],
  }, async (values, progress) => moveEntries(bucket, [{...entry, target: target({name: nonEmpty(values.name)})}], progress));
}

/** @param {string} name */
function nonEmpty(name) {
  if (!name) throw new Error(t("Enter a name."));
  return name;
}

/** @param {string} path */
const asPrefix = path => path.split("/").filter(Boolean).map(part => `${part}/`).join("");

/** @param {string} bucket @param {string} prefix @param {Entry[]} entries */
export function moveButton(bucket, prefix, entries) {
  const {source, options} = selection(bucket, prefix, entries);
  /** @param {Values} values @param {Entry} entry */
  const target = ({folder}, entry) => asPrefix(folder) + entry.key.slice(parentOf(entry.key).length);
  return longAction(t("Move"), {
    icon: "move", title: t("Move {}", describe(entries)), fields: () => folderField(bucket, prefix),
    args: values => ["aws", "s3", "mv", source, `s3://${bucket}/${entries.length === 1 ? target(values, entries[0]) : asPrefix(values.folder)}`, options],
  }, (values, progress) => moveEntries(bucket, entries.map(entry => ({...entry, target: target(values, entry)})), progress));
}

/** A field for a folder's path, with buttons that walk through the folders. @param {string} bucket @param {string} start */
function folderField(bucket, start) {
  const element = field(t("Destination folder"), "folder", {value: start, required: false, placeholder: "/"}, t("Choose a folder, or type the path of a new one."));
  const input = /** @type {HTMLInputElement} */ (element.querySelector("input")), list = h("div", {class: "folder-list"});
  /** @param {string} prefix */
  async function open(prefix) {
    input.value = prefix;
    input.dispatchEvent(new Event("input", {bubbles: true}));
    const {rows} = await listFolder({bucket, prefix}, "", {}).catch(() => ({rows: []})); // the path can still be typed
    if (list.contains(document.activeElement)) input.focus();
    fill(list, prefix && button(t("Parent folder"), () => open(parentOf(prefix)), {icon: "up", kind: "quiet"}),
      rows.filter(entry => entry.isFolder).map(({key}) => h("button", {type: "button", class: "button quiet", onclick: () => open(key)}, icon("folder"), baseName(key))));
  }
  open(start);
  return [element, list];
}

/** @param {string} bucket @param {string} prefix */
export const newFolderButton = (bucket, prefix) => action(t("New folder"), {
  icon: "folderPlus", submit: t("Create"),
  fields: () => field(t("Name"), "name", {pattern: NAME_PATTERN, title: t("A name cannot contain a slash.")}),
  args: ({name}) => ["aws", "s3api", "put-object", "--bucket", bucket, "--key", `${prefix}${name}/`],
  run({name}) {
    const key = `${prefix}${nonEmpty(name)}/`;
    checkWritable(key);
    return s3("PUT", `${bucket}/${key}`, {}, "", {"if-none-match": "*"}).catch(error => {
      throw error.status === 412 ? new Error(t("“{}” already exists.", name)) : error;
    });
  },
});

/** Removes the delete markers that hide a file. @param {string} bucket @param {Entry} entry */
export const undeleteButton = (bucket, {key, versionId}) => action(t("Undelete"), {
  title: t("Undelete {}", t("“{}”", baseName(key))),
  args: () => ["aws", "s3api", "delete-object", "--bucket", bucket, "--key", key, "--version-id", versionId],
  async run() {
    // An upload may have replaced the `null` version in the meantime, and must not be deleted.
    const {xml} = await s3("GET", bucket, {versions: "", prefix: key, "encoding-type": "url"});
    const history = all(xml, "Version, DeleteMarker").filter(entry => decodedText(entry, "Key") === key);
    const newest = history.findIndex(entry => entry.localName === "Version");
    if (newest < 0) throw new Error(t("No older version of this file exists."));
    if (newest === 0) throw new Error(t("“{}” already exists.", baseName(key)));
    for (const marker of history.slice(0, newest)) await s3("DELETE", `${bucket}/${key}`, {versionId: text(marker, "VersionId")});
  },
});
