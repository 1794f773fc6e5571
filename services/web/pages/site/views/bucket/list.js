// Lists and creates buckets.

import {S3Error, all, s3, text} from "../../s3.js";
import {command, isAdmin, me} from "../../session.js";
import {action, field, h, link, navigate, translator} from "../../ui.js";
import {bucketInfo, firstView} from "./header.js";

const t = await translator("buckets");

/**
 * A row of `bucket list --details`. A key with a policy learns only the name.
 * @typedef {{name: string} & Partial<import("./header.js").BucketInfo & {site: boolean, domains: string[], changed_ms: number | null}>} Bucket
 */
/** @typedef {import("../../ui/data-table.js").Page<Bucket>} Page */

/** A key without a user or a role needs one command for each bucket. */
const KEY_PAGE_BUCKETS = 20;

/** Whether the cluster keeps applications in this bucket. @param {string} name */
export const isSystemBucket = name => /^trousseau-(app-.+-volume|servers|images)$/.test(name);

/** The buckets that the user can see. @param {string} [search] @returns {Promise<Page>} */
export async function listBuckets(search = "") {
  /** @param {string[]} position @returns {Promise<Page>} */
  async function page(...position) {
    const {buckets, next} = await command("bucket", "list", "--details", `--search=${search}`, ...position);
    const rows = buckets.filter((/** @type {Bucket} */ {name}) => !isSystemBucket(name));
    return {rows, next: next ? () => page("--after", next) : undefined};
  }
  if (me().role || me().session) return page();
  /** @param {string} name @returns {Promise<Bucket>} */
  const describe = name => bucketInfo(name).then(info => ({...info, name, site: Boolean(info?.website)}));
  /** @param {string[]} names @returns {Promise<Page>} */
  const pageOf = async names => ({
    rows: await Promise.all(names.slice(0, KEY_PAGE_BUCKETS).map(describe)),
    next: names.length > KEY_PAGE_BUCKETS ? () => pageOf(names.slice(KEY_PAGE_BUCKETS)) : undefined,
  });
  const names = all((await s3("GET", "")).xml, "Bucket").map(bucket => text(bucket, "Name"));
  return pageOf(names.filter(name => !isSystemBucket(name) && name.includes(search.toLowerCase())));
}

/** @param {string} name */
export function bucketLink(name) {
  const view = firstView(name);
  return view ? link(name, view, {bucket: name}) : h("span", {}, name);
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

/** @param {string} [value] */
export const nameField = value => field(t("Name"), "name", {value, pattern: "[a-z0-9][a-z0-9.\\-]{1,61}[a-z0-9]", title: "a-z 0-9 . -"},
  t("3 to 63 lower-case letters, digits and hyphens. It cannot be changed later."));

/** @param {"primary"} [kind] */
export const newBucketButton = kind => mayCreateBuckets() && action(t("New bucket"), {
  icon: "plus", kind, submit: t("Create"), description: t("A new bucket is private. You can share it later."), fields: () => nameField(),
  args: ({name}) => creation(name), run: ({name}) => createBucket(name),
  after: (_, {name}) => navigate(me().create_buckets ? "files" : "sharing", {bucket: name}),
});
