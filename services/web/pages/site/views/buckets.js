// The buckets that the user can see, with their access, usage and last change.

import {me} from "../session.js";
import {badge, emblem, emptyState, h, identity, meter, number, pageHeader, relativeTime, row, size, sizeLimit, sizePart, stat, stats, stylesheet, translator} from "../ui.js";
import {dataTable} from "../ui/data-table.js";
import {accessBadge, fileCount} from "./bucket/header.js";
import {bucketLink, listBuckets, mayCreateBuckets, newBucketButton} from "./bucket/list.js";
import {bucketLabel} from "./bucket/names.js";

const t = await translator("buckets");
await stylesheet("buckets");

/** @import {Bucket} from "./bucket/list.js" */

export default async function () {
  const first = await listBuckets(), isComplete = !first.next, isOperator = Boolean(me().role);
  const total = first.rows.reduce((sum, bucket) => sum + (bucket.bytes ?? 0), 0);
  const count = (/** @type {(bucket: Bucket) => unknown} */ test) => number(first.rows.filter(test).length);
  return [
    pageHeader(t("Buckets"), {description: t("A bucket holds files. It has its own members, quota and settings."), actions: newBucketButton("primary")}),
    isOperator && isComplete && first.rows.length > 0 && stats(
      stat(t("Stored"), size(total)), stat(t("Files"), number(first.rows.reduce((sum, bucket) => sum + (bucket.objects ?? 0), 0))),
      stat(t("Public buckets"), count(bucket => bucket.public && !bucket.site_password && !bucket.site_login)), stat(t("Sites"), count(bucket => bucket.site))),
    await dataTable({
      label: t("Buckets"), search: t("Search buckets"), load: search => search ? listBuckets(search) : first,
      sortBy: isOperator && isComplete ? 2 : undefined,
      columns: [
        {label: t("Name"), cell: nameCell, sort: bucket => bucketLabel(bucket.name, bucket.user)},
        {label: t("Access"), width: "13rem", hideOn: "phone", cell: badges, sort: bucket => Number(bucket.public ?? 0)},
        {label: t("Size"), width: "min(12rem, 26vw)", cell: usage, sort: bucket => bucket.bytes ?? 0},
        {label: t("Last change"), width: "12rem", hideOn: "tablet", cell: lastChange, sort: bucket => bucket.changed_ms ?? 0},
      ],
      empty: mayCreateBuckets()
        ? emptyState("bucket", t("No buckets yet"), t("Create one for each purpose, such as photos or backups. Then upload files here, or with any S3 application."))
        : emptyState("bucket", t("No buckets yet"), t("Buckets appear here when their owners share them with you.")),
    }),
  ];
}

/** @param {Bucket} bucket */
const badges = bucket => bucket.public !== undefined && row(accessBadge({...bucket, public: bucket.public}), bucket.site && badge(t("Site"), "info", "globe"));

/** @param {Bucket} bucket */
const lastChange = ({changed_ms}) => h("span", {class: "hint"}, changed_ms ? relativeTime(changed_ms) : "–");

/** @param {Bucket} bucket */
function nameCell(bucket) {
  const {name, user, objects, site} = bucket;
  const details = [objects !== undefined && fileCount(objects), user && user !== me().name && t("owned by {}", user)].filter(Boolean).join(" · ");
  const isOpen = bucket.public && !bucket.site_password && !bucket.site_login;
  return identity(emblem(site ? "globe" : "bucket"), bucketLink(name, user), [isOpen && h("span", {class: "only-on-phone warn"}, `${t("Public")} · `), details]);
}

/** @param {Bucket} bucket */
function usage({name, bytes, max_bytes}) {
  if (bytes === undefined) return "";
  if (max_bytes === null || max_bytes === undefined) return size(bytes);
  return h("div", {class: "usage"}, h("span", {}, sizePart(bytes, max_bytes), h("small", {class: "hide-on-phone"}, ` / ${sizeLimit(max_bytes)}`)), meter(t("Quota of {}", name), bytes, max_bytes));
}
