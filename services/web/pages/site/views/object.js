// One object: its preview, its versions, and who can read it.

import {S3Error, all, decodedText, presign, s3, text} from "../s3.js";
import {command, may, mayManage} from "../session.js";
import {
  action, badge, button, card, copyable, date, deferred, emptyState, facts, h, hint, link, menu, navigate, nodeMessage, pageHeader, row,
  size, stack, stylesheet, table, translator,
} from "../ui.js";
import {bucketInfo} from "./bucket/header.js";
import {bucketLabel} from "./bucket/names.js";
import {deleteButton, downloadButton, renameButton} from "./files/actions.js";
import {baseName, parentOf} from "./files/listing.js";
import {downloadFile} from "./files/download.js";
import {copyObject} from "./files/operations.js";
import {shareButton} from "./files/share.js";
import {preview} from "./object/preview.js";

const t = await translator("files");
await stylesheet("files");

const HOUR_S = 3600, VERSIONS_MAX = 100;

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({bucket, key}) {
  const resource = `${bucket}/${key}`, prefix = parentOf(key), info = bucketInfo(bucket);
  const head = await s3("HEAD", resource).catch(error => {
    if (error instanceof S3Error && error.status === 404) return null;
    throw error;
  });
  const folders = [...prefix.matchAll(/[^/]*\//g)].map(match => prefix.slice(0, match.index + match[0].length));
  const root = link(bucketLabel(bucket, (await info)?.user), "files", {bucket});
  const parents = [link(t("Buckets"), "buckets"), root, ...folders.map(folder => link(baseName(folder), "files", {bucket, prefix: folder}))];
  const history = card({title: t("Versions"), flush: true}, deferred(versions(bucket, key)));
  if (!head) {
    return [pageHeader(baseName(key), {parents}), card({}, emptyState("trash", t("This file does not exist"), t("It may have been moved or deleted."))), history];
  }
  const type = head.header("content-type");
  const entry = {key, bytes: Number(head.header("content-length")), modifiedMs: Date.parse(head.header("last-modified")), etag: head.header("etag")};
  const actions = [
    downloadButton(bucket, prefix, [entry]), shareButton(bucket, key, "primary"),
    may(bucket, "write") && menu(t("More actions"), () => [
      renameButton(bucket, entry, renamed => navigate("object", {bucket, key: renamed})),
      deleteButton(bucket, prefix, [entry], () => navigate("files", {bucket, prefix})),
    ]),
  ];
  return [
    pageHeader(baseName(key), {parents, actions}),
    h("div", {class: "object"},
      h("div", {class: "preview"}, await preview(key, type, entry.bytes, query => presign(resource, HOUR_S, query))),
      stack(card({title: t("Details")}, facts([
        [t("Size"), size(entry.bytes)], [t("Type"), type], [t("Modified"), date(entry.modifiedMs)], [t("Address"), copyable(`s3://${resource}`)],
      ])), history)),
    mayManage(bucket) && card({title: t("Who can read this?"), description: t("A share link has the permissions of the key that created it."), flush: true},
      deferred(readers(resource))),
  ];
}

/** @param {string} resource */
async function readers(resource) {
  const labels = {yes: badge(t("Yes"), "good"), no: badge(t("No")), sometimes: badge(t("Sometimes"), "warn")};
  /** @type {{who: string, access_key: string | null, can_read: keyof typeof labels, because: string, because_coded: import("../ui/node-messages.js").Coded}[]} */
  const entries = await command("explain", resource);
  // A key can have any name, and its ID may be hidden, so the position also identifies the fixed rows.
  const who = (/** @type {typeof entries[number]} */ entry, /** @type {number} */ index) => {
    if (index === 0) return h("em", {}, t("Everyone"));
    return index === entries.length - 1 && entry.who === "others" && !entry.access_key ? h("em", {}, t("Other users and keys")) : entry.who;
  };
  return table([t("Who"), t("Can read"), t("Rule")], entries.map((entry, index) =>
    [who(entry, index), labels[entry.can_read].cloneNode(true), nodeMessage(entry.because, entry.because_coded)]));
}

/** @param {string} bucket @param {string} key */
async function versions(bucket, key) {
  const resource = `${bucket}/${key}`, {xml} = await s3("GET", bucket, {versions: "", prefix: key, "encoding-type": "url", "max-keys": VERSIONS_MAX});
  /** @param {Element} entry */
  const cells = entry => {
    const id = text(entry, "VersionId"), time = date(text(entry, "LastModified")).slice(0, 16);
    if (entry.localName === "DeleteMarker") return [time, t("Deleted"), ""];
    const restore = () => action(t("Restore"), {
      icon: "history", iconOnly: true, kind: "quiet", small: true, description: t("The current version will be lost unless versioning is enabled."),
      args: () => ["aws", "s3api", "copy-object", "--bucket", bucket, "--key", key, "--copy-source", `${resource}?versionId=${id}`],
      run: () => copyObject(resource, resource, {versionId: id}),
    });
    const download = button(t("Download this version"), () => downloadFile(bucket, key, id), {icon: "download", iconOnly: true, kind: "quiet", small: true});
    return [time, size(Number(text(entry, "Size"))), text(entry, "IsLatest") === "true" ? badge(t("Current")) : row(download, may(bucket, "write") && restore())];
  };
  const entries = all(xml, "Version, DeleteMarker").filter(entry => decodedText(entry, "Key") === key);
  return [
    table([t("Time"), t("Size"), t("Actions")], entries.map(cells)),
    entries.length === VERSIONS_MAX && h("div", {class: "no-rows"}, hint(t("These are the newest {} versions.", VERSIONS_MAX))),
  ];
}
