// Publishes a folder or an archive as a deploy of a site (docs/operations/sites.md).

import {s3} from "../../s3.js";
import {command} from "../../session.js";
import {
  button, choices, emptyState, externalLink, h, hint, navigate, nodeMessage, notice, openAction, openDialog, plural, size, sizeLimit, stylesheet,
  translator,
} from "../../ui.js";
import {createBucket, nameField} from "../bucket/list.js";
import {chooseFiles, dropZone} from "../files/choose.js";
import {zip} from "../files/zip.js";

const t = await translator("sites");
await Promise.all([stylesheet("files"), stylesheet("buckets")]);

/** @import {Chosen} from "../files/choose.js" */
/** @typedef {{name: string, summary: string, read: () => Promise<Blob>}} Source */

const ARCHIVE_BYTES_MAX = 64 << 20, FILES_MAX = 50_000;
const ARCHIVE = /\.(zip|tar|tar\.gz|tgz)$/i;

/** An archive as it is, or the other files without their common folder and without hidden ones. @param {Chosen[]} chosen @returns {Source} */
function sourceOf(chosen) {
  const [[firstPath, firstFile]] = chosen, folder = firstPath.slice(0, firstPath.indexOf("/") + 1);
  const isArchive = chosen.length === 1 && !folder && ARCHIVE.test(firstPath);
  const common = chosen.every(([path]) => path.startsWith(folder)) ? folder : "";
  // The node would skip hidden files too, but `.git` and `.env` should not even leave this computer.
  const files = chosen.map(([path, blob]) => ({path: path.slice(common.length), blob, modifiedMs: blob.lastModified}))
    .filter(({path}) => isArchive || !path.split("/").some(part => part.startsWith(".") && ![".well-known", ".assetsignore"].includes(part)));
  const bytes = files.reduce((sum, {blob}) => sum + blob.size, 0), hidden = chosen.length - files.length;
  const summary = `${isArchive ? firstPath : plural(files.length, t("{} file"), t("{} files"))}, ${size(bytes)}.`
    + (hidden ? ` ${plural(hidden, t("{} hidden file is left out."), t("{} hidden files are left out."))}` : "");
  async function read() {
    if (bytes > ARCHIVE_BYTES_MAX || files.length > FILES_MAX) {
      throw new Error(t("The console can publish at most {}. For a larger site, use `trousseau site deploy`.", sizeLimit(ARCHIVE_BYTES_MAX)));
    }
    return isArchive ? firstFile : zip(files);
  }
  return {name: isArchive ? firstPath : common.slice(0, -1) || ".", summary, read};
}

/** @param {string} bucket @param {Blob} archive @param {string} preview @param {HTMLProgressElement} bar */
async function deploy(bucket, archive, preview, bar) {
  const onProgress = (/** @type {number} */ sent) => { bar.value = sent / archive.size; };
  bar.hidden = false;
  try {
    return JSON.parse((await s3("PUT", bucket, {"site": "", "site-preview": preview || undefined}, await archive.arrayBuffer(), {}, {onProgress})).body);
  } finally {
    bar.hidden = true;
  }
}

const progressBar = () => h("progress", {value: 0, hidden: true, "aria-label": t("Upload")});

/** @param {string} bucket @param {string | null} siteUrl @param {Chosen[]} chosen */
export function openPublishDialog(bucket, siteUrl, chosen) {
  const source = sourceOf(chosen), bar = progressBar();
  openAction(t("Publish"), {
    title: t("Publish to {}", bucket), description: source.summary,
    fields: () => [choices(t("Publish as"), "preview", [
      ["", t("The live site"), t("All visitors get the new files at once. You can roll back.")],
      ["7d", t("A preview"), t("It has its own address for 7 days. The live site stays as it is.")],
    ]), bar],
    args: ({preview}) => ["trousseau", "site", "deploy", source.name, "--site", bucket, preview && ["--preview", preview]],
    run: async ({preview}) => deploy(bucket, await source.read(), preview, bar),
    result(/** @type {{url: string | null, changed: boolean, notes: string[]}} */ outcome, {preview}) {
      const url = preview ? outcome.url : siteUrl;
      return [
        notice("good", !outcome.changed ? t("The site already has these files.") : preview ? t("The preview is ready.") : t("Your site is live.")),
        url && externalLink(url), outcome.notes.map(note => hint(nodeMessage(note))),
      ];
    },
  });
}

/** Creates a site, with these files if there are any. @param {Chosen[]} [chosen] */
export function openNewSiteDialog(chosen) {
  const source = chosen && sourceOf(chosen), bar = progressBar();
  /** The buckets that earlier attempts in this dialog have created. */
  const created = new Set();
  openAction(source ? t("Publish") : t("Create site"), {
    title: t("New site"), description: [source && `${source.summary} `, t("Anyone on the internet will be able to see the site. Its name is part of its address.")],
    fields: () => [nameField(), bar],
    args: ({name}) => source ? ["trousseau", "site", "deploy", source.name, "--site", name] : ["trousseau", "bucket", "website", name, "--public"],
    async run({name}) {
      const archive = await source?.read();
      if (!created.has(name)) await createBucket(name);
      created.add(name);
      await command("bucket", "website", name, "--public");
      return archive ? (await deploy(name, archive, "", bar)).notes : [];
    },
    after(/** @type {string[]} */ notes, {name}) {
      const showSite = () => navigate("site", {bucket: name});
      if (!notes.length) return showSite();
      const content = h("div", {class: "stack"}, notes.map(note => hint(nodeMessage(note))));
      return openDialog(t("Your site is live."), content).addEventListener("close", showSite);
    },
  });
}

/** A box that takes a folder or an archive. @param {string} title @param {(files: Chosen[]) => unknown} receive @param {boolean} [isCompact] */
export const publishZone = (title, receive, isCompact) => dropZone(t("Drop to publish"), receive, h("div", {class: `publish-zone ${isCompact ? "compact" : ""}`},
  emptyState("upload", title, t("Use the folder that contains index.html, or a zip or tar archive of it."),
    button(t("Choose a folder"), () => chooseFiles({webkitdirectory: true}, receive), {icon: "folder"}),
    button(t("Choose an archive"), () => chooseFiles({accept: ".zip,.tar,.gz,.tgz"}, receive), {icon: "archive"}))));
