// What the visitor of a share link sees: a folder's listing, or a file's preview.

import {endpoint} from "../../s3.js";
import {hmacKey, session} from "../../session.js";
import {
  button, card, date, emptyState, errorMessage, h, identity, linkButton, pageHeader, refresh, relativeTime, size, stylesheet, translator, viewUrl,
} from "../../ui.js";
import {dataTable} from "../../ui/data-table.js";
import {longAction} from "../files/actions.js";
import {SITE_PREFIX, baseName, parentOf} from "../files/listing.js";
import {thumbnail} from "../files/thumbnail.js";
import {preview} from "../object/preview.js";
import {Reader, saveArchives} from "./archives.js";

const t = await translator("links");
await stylesheet("files");
await stylesheet("visitor");

/** @import {Entry} from "../files/listing.js" */
/** @import {Child} from "../../ui/dom.js" */
/** @typedef {{reader: Reader, root: string, key: string, name: string, parents?: Child[], expiry: string}} Visit */

/** @param {unknown} error */
export const failure = error => [pageHeader(t("This page cannot be shown")), errorMessage(error), button(t("Try again"), refresh, {icon: "refresh"})];

/** @param {string} label @param {string} path */
const linkTo = (label, path) => h("a", {href: viewUrl(undefined, {path}), title: label}, label);

/** @param {Entry} entry */
const isShared = ({key}) => !key.startsWith(SITE_PREFIX);

/** @param {string} token @param {string} path A file or a folder inside a shared folder. @returns {Promise<Child>} */
export async function visit(token, path) {
  const response = await fetch(`${endpoint}/_link`, {method: "POST", body: token}).catch(() => null);
  if (response?.status === 403) {
    return [pageHeader(t("This link does not work")), card({}, emptyState("link", t("It has expired, was revoked, or is incomplete"), t("Ask the sender for a new one.")))];
  }
  if (!response?.ok) throw new Error(t("Cannot reach the S3 endpoint at {}.", endpoint));
  const link = await response.json();
  Object.assign(session, {accessKey: link.access_key, s3Key: await hmacKey(`AWS4${link.secret_key}`), me: {region: link.region}});
  const inner = link.is_folder ? path : "", key = link.path + inner;
  const nameOf = (/** @type {string} */ part) => baseName(link.path + part || link.bucket);
  const folders = [...parentOf(inner).matchAll(/[^/]*\//g)].map(match => inner.slice(0, match.index + match[0].length));
  return (key === "" || key.endsWith("/") ? folder : file)({
    reader: new Reader(link.bucket, link.session_token), root: link.path, key, name: nameOf(inner),
    parents: inner ? ["", ...folders].map(part => linkTo(nameOf(part), part)) : undefined,
    expiry: link.expires_ms ? t("Shared with you until {}", date(link.expires_ms).slice(0, 16)) : t("Shared with you"),
  });
}

/** @param {Visit} visit */
async function file({reader, key, name, parents, expiry}) {
  const head = await reader.head(key).catch(error => {
    if ([403, 404].includes(error.status)) return null;
    throw error;
  });
  if (!head) return [pageHeader(name, {parents}), card({}, emptyState("trash", t("This file is not available"), t("It may have been moved or deleted.")))];
  const bytes = Number(head.header("content-length"));
  const actions = linkButton(t("Download"), await reader.downloadUrl(key), {icon: "download", kind: "primary"});
  return [
    pageHeader(name, {parents, actions, description: `${size(bytes)} · ${expiry}`}),
    h("div", {class: "preview"}, await preview(key, head.header("content-type"), bytes, query => reader.url(key, query))),
  ];
}

/** @param {Visit} visit */
async function folder({reader, root, key: prefix, name, parents, expiry}) {
  /** @param {string} [after] @returns {Promise<import("../../ui/data-table.js").Page<Entry>>} */
  async function page(after) {
    const {entries, next} = await reader.list(prefix, "/", after);
    return {rows: entries.filter(entry => entry.key !== prefix && isShared(entry)), next: next ? () => page(next) : undefined};
  }
  const actions = longAction(t("Download all"), {
    icon: "download", description: t("Your browser collects the files into a zip archive, or into several if they are large."), after() {},
  }, async (_, progress) => {
    const entries = (await reader.listAll(prefix, progress.signal)).filter(isShared);
    await saveArchives(name, entries.map(entry => ({...entry, reader, path: entry.key.slice(prefix.length)})), [], progress);
  });
  /** @param {Entry} entry */
  const nameCell = entry => identity(thumbnail(reader.bucket, entry), linkTo(baseName(entry.key), entry.key.slice(root.length)),
    !entry.isFolder && [size(entry.bytes), " · ", relativeTime(entry.modifiedMs)]);
  /** @param {Entry} entry */
  const download = ({key, isFolder}) => !isFolder
    && button(t("Download {}", baseName(key)), () => reader.download(key), {icon: "download", iconOnly: true, kind: "quiet"});
  return [
    pageHeader(name, {parents, actions, description: expiry}),
    await dataTable({
      label: t("Files"), load: () => page(), empty: emptyState("folder", t("This folder is empty")),
      columns: [{label: t("Name"), cell: nameCell}, {label: t("Actions"), kind: "actions", cell: download}],
    }),
  ];
}
