// Lists and creates buckets.

import {S3Error, all, s3, text} from "../../s3.js";
import {command, isAdmin, isMember, me} from "../../session.js";
import {action, field, fold, h, link, messageOf, navigate, translator} from "../../ui.js";
import {enableTrash} from "../files/trash-settings.js";
import {bucketInfo, firstView} from "./header.js";
import {LABEL_CHARACTERS_MAX, bucketLabel, owns, personalName} from "./names.js";

const t = await translator("buckets");

/**
 * A row of `bucket list --details`. A key with a policy learns only the name.
 * @typedef {{name: string} & Partial<import("./header.js").BucketInfo & {site: boolean, domains: string[], changed_ms: number | null}>} Bucket
 */
/** @typedef {import("../../ui/data-table.js").Page<Bucket>} Page */

/** A key without a user or a role needs one command for each bucket. */
const KEY_PAGE_BUCKETS = 20;
/** The home page reads no further page after this many. */
const HOME_BUCKETS_MAX = 300;

/** Whether the cluster keeps applications in this bucket. @param {string} name */
export const isSystemBucket = name => /^trousseau-(app-.+-volume|servers|images)$/.test(name);

/** @param {string} search @param {string[]} position @returns {Promise<Page>} */
async function listedPage(search, ...position) {
  const {buckets, next} = await command("bucket", "list", "--details", `--search=${search}`, ...position);
  const rows = buckets.filter((/** @type {Bucket} */ {name}) => !isSystemBucket(name));
  return {rows, next: next ? () => listedPage(search, "--after", next) : undefined};
}

/** @param {string[]} names @returns {Promise<Page>} */
const namedPage = async names => ({
  rows: await Promise.all(names.slice(0, KEY_PAGE_BUCKETS).map(name => bucketInfo(name).then(info => ({...info, name, site: Boolean(info?.website)})))),
  next: names.length > KEY_PAGE_BUCKETS ? () => namedPage(names.slice(KEY_PAGE_BUCKETS)) : undefined,
});

/** @param {Page} page @param {(bucket: Bucket) => unknown} test @returns {Page} */
export const filtered = ({rows, next}, test) => ({rows: rows.filter(test), next: next && (async () => filtered(await next(), test))});

/** The buckets that the user can see. @param {string} [search] @returns {Promise<Page>} */
export async function listBuckets(search = "") {
  const matches = (/** @type {string} */ name) => fold(name).includes(fold(search));
  if (me().role) return listedPage(search);
  // The node does not know the labels that a member sees.
  if (isMember()) return filtered(await listedPage(""), ({name, user, aliases = []}) => name === search || [bucketLabel(name, user), ...aliases].some(matches));
  const names = all((await s3("GET", "")).xml, "Bucket").map(bucket => text(bucket, "Name"));
  return namedPage(names.filter(name => !isSystemBucket(name) && matches(name)));
}

/** The buckets that belong to the user or are shared with them, whatever their role. @returns {Promise<Page>} */
export async function usableBuckets() {
  if (me().role) return namedPage(me().rights.map(([name]) => name));
  let {rows, next} = await listedPage("");
  while (next && rows.length < HOME_BUCKETS_MAX) {
    const page = await next();
    [rows, next] = [rows.concat(page.rows), page.next];
  }
  return {rows, next};
}

/** @param {string} name @param {string | null} [owner] */
export function bucketLink(name, owner) {
  const view = firstView(name), label = bucketLabel(name, owner);
  return view ? link(label, view, {bucket: name}) : h("span", {}, label);
}

/** The address of a site, at the first of its own domains if it has one. @param {Bucket} site */
export function siteAddress({site_url, domains = []}) {
  if (!site_url) return null;
  const url = new URL(site_url);
  if (domains.length && url.pathname === "/") url.hostname = domains[0];
  return url;
}

export const mayCreateBuckets = () => me().create_buckets || isAdmin();

/** @param {string} name */
const creation = name => me().create_buckets ? ["aws", "s3", "mb", `s3://${name}`] : ["trousseau", "bucket", "create", name];

/** Creates a bucket. Unlike S3, it fails if the user already has one of this name. @param {string} name */
export async function createBucket(name) {
  if (!me().create_buckets) return command(...creation(name).slice(1));
  const exists = await s3("HEAD", name).then(() => true, error => {
    // A new site is made public, so doubt must not count as absence. The creation reports an invalid name.
    if (error instanceof S3Error && [400, 403, 404].includes(error.status)) return error.status === 403;
    throw error;
  });
  if (exists) throw new Error(t("A bucket named “{}” already exists.", name));
  return s3("PUT", name);
}

/** Creates a file bucket with a trash, which belongs to the user. An administrator's `bucket create` would give it no owner. @param {string} name */
export async function createOwnBucket(name) {
  try {
    await (isAdmin() ? createBucket(name) : command("bucket", "create", name));
  } catch (error) {
    // Text of release 0.3
    if (!messageOf(error).includes("they mark the previews of sites.")) throw error;
    throw Object.assign(new Error(t("Personal buckets need release 0.4 on all nodes. Ask your operator to finish the upgrade.")), {needsUpgrade: true});
  }
  await enableTrash(name);
  return name;
}

/** Returns the bucket's name. During an upgrade from release 0.3, that can be the label itself. @param {string} label */
async function createPersonalBucket(label) {
  if (owns(label) || owns(personalName(label))) throw new Error(t("A bucket named “{}” already exists.", label));
  return createOwnBucket(personalName(label)).catch(error => {
    if (!error.needsUpgrade) throw error;
    return createOwnBucket(label);
  });
}

const labelField = () => field(t("Name"), "name", {pattern: "[a-z0-9]+(-[a-z0-9]+)*", maxlength: LABEL_CHARACTERS_MAX, title: "a-z 0-9 -"},
  t("Lower-case letters, digits and single hyphens. It cannot be changed later."));

/** @param {string} [value] */
export const nameField = value => field(t("Name"), "name", {value, pattern: "[a-z0-9][a-z0-9.\\-]{1,61}[a-z0-9]", title: "a-z 0-9 . -"},
  t("3 to 63 lower-case letters, digits and hyphens. It cannot be changed later."));

/** @param {"primary"} [kind] */
export const newBucketButton = kind => mayCreateBuckets() && action(t("New bucket"), {
  icon: "plus", kind, submit: t("Create"), description: t("A new bucket is private. You can share it later."), fields: isMember() ? labelField : nameField,
  args: ({name}) => creation(name), run: ({name}) => isMember() ? createPersonalBucket(name) : createBucket(name).then(() => name),
  after: name => navigate(me().create_buckets ? "files" : "sharing", {bucket: name}),
});
