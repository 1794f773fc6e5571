// What the visitor of a share link sees: a folder's listing, or a file's preview.

import {endpoint, presign, s3} from "../../s3.js";
import {hmacKey, session} from "../../session.js";
import {
  button, card, date, emptyState, errorMessage, h, identity, linkButton, pageHeader, refresh, relativeTime, size, stylesheet, translator, viewUrl,
} from "../../ui.js";
import {dataTable} from "../../ui/data-table.js";
import {longAction} from "../files/actions.js";
import {downloadFile, saveArchives, sourcesOf} from "../files/download.js";
import {baseName, listFolder, objectsBelow, parentOf} from "../files/listing.js";
import {thumbnail} from "../files/thumbnail.js";
import {preview} from "../object/preview.js";

const t = await translator("links");
await stylesheet("files");
await stylesheet("visitor");

/** @import {Entry} from "../files/listing.js" */
/** @import {Child} from "../../ui/dom.js" */
/** @typedef {{bucket: string, root: string, key: string, name: string, parents?: Child[], expiry: string}} Visit */

const URL_LIFETIME_S = 24 * 3600;

/** @param {unknown} error */
export const failure = error => [pageHeader(t("This page cannot be shown")), errorMessage(error), button(t("Try again"), refresh, {icon: "refresh"})];

/** @param {string} label @param {string} path */
const linkTo = (label, path) => h("a", {href: viewUrl(undefined, {path}), title: label}, label);

/** @param {string} token @param {string} path A file or a folder inside a shared folder. @returns {Promise<Child>} */
export async function visit(token, path) {
  const response = await fetch(`${endpoint}/_link`, {method: "POST", body: token}).catch(() => null);
  if (response?.status === 403) {
    return [pageHeader(t("This link does not work")), card({}, emptyState("link", t("It has expired, was revoked, or is incomplete"), t("Ask the sender for a new one.")))];
  }
  if (!response?.ok) throw new Error(t("Cannot reach the S3 endpoint at {}.", endpoint));
  const link = await response.json();
  Object.assign(session, {accessKey: link.access_key, s3Key: await hmacKey(`AWS4${link.secret_key}`), token: link.session_token, me: {region: link.region}});
  const inner = link.is_folder ? path : "", key = link.path + inner;
  const nameOf = (/** @type {string} */ part) => baseName(link.path + part || link.bucket);
  const folders = [...parentOf(inner).matchAll(/[^/]*\//g)].map(match => inner.slice(0, match.index + match[0].length));
  return (key === "" || key.endsWith("/") ? folder : file)({
    bucket: link.bucket, root: link.path, key, name: nameOf(inner),
    parents: inner ? ["", ...folders].map(part => linkTo(nameOf(part), part)) : undefined,
    expiry: link.expires_ms ? t("Shared with you until {}", date(link.expires_ms).slice(0, 16)) : t("Shared with you"),
  });
}

/** @param {Visit} visit */
async function file({bucket, key, name, parents, expiry}) {
  const url = (/** @type {import("../../s3.js").Query | undefined} */ query) => presign(`${bucket}/${key}`, URL_LIFETIME_S, query);
  const head = await s3("HEAD", `${bucket}/${key}`).catch(error => {
    if ([403, 404].includes(error.status)) return null;
    throw error;
  });
  if (!head) return [pageHeader(name, {parents}), card({}, emptyState("trash", t("This file is not available"), t("It may have been moved or deleted.")))];
  const bytes = Number(head.header("content-length"));
  const actions = linkButton(t("Download"), await url({"response-content-disposition": "attachment"}), {icon: "download", kind: "primary"});
  return [
    pageHeader(name, {parents, actions, description: `${size(bytes)} · ${expiry}`}),
    h("div", {class: "preview"}, await preview(key, head.header("content-type"), bytes, url)),
  ];
}

/** @param {Visit} visit */
async function folder({bucket, root, key: prefix, name, parents, expiry}) {
  const actions = longAction(t("Download all"), {
    icon: "download", description: t("Your browser collects the files into a zip archive, or into several if they are large."), after() {},
  }, async (_, progress) => {
    const sources = await sourcesOf(bucket, objectsBelow({bucket, prefix}, progress.signal), key => key.slice(prefix.length));
    await saveArchives(name, sources, [], progress);
  });
  /** @param {Entry} entry */
  const nameCell = entry => identity(thumbnail(bucket, entry), linkTo(baseName(entry.key), entry.key.slice(root.length)),
    !entry.isFolder && [size(entry.bytes), " · ", relativeTime(entry.modifiedMs)]);
  /** @param {Entry} entry */
  const download = ({key, isFolder}) => !isFolder
    && button(t("Download {}", baseName(key)), () => downloadFile(bucket, key), {icon: "download", iconOnly: true, kind: "quiet"});
  return [
    pageHeader(name, {parents, actions, description: expiry}),
    await dataTable({
      label: t("Files"), load: () => listFolder({bucket, prefix}), empty: emptyState("folder", t("This folder is empty")),
      columns: [{label: t("Name"), cell: nameCell}, {label: t("Actions"), kind: "actions", cell: download}],
    }),
  ];
}
