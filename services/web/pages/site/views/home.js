// The first page of a user: their storage, the first steps, and the buckets that changed last.

import {me} from "../session.js";
import {card, emblem, h, hint, identity, linkButton, meter, notice, pageHeader, relativeTime, size, sizeLimit, sizePart, stylesheet, table, translator, viewUrl} from "../ui.js";
import {accessBadge, fileCount} from "./bucket/header.js";
import {bucketLink, listBuckets, newBucketButton} from "./bucket/list.js";

const t = await translator("home");
await stylesheet("buckets");

const RECENT_BUCKETS = 6;

export default async function () {
  const {rows: buckets} = await listBuckets(), {name, user} = me();
  const recent = buckets.toSorted((a, b) => (b.changed_ms ?? 0) - (a.changed_ms ?? 0)).slice(0, RECENT_BUCKETS);
  /** @param {import("../ui/icons.js").IconName} name @param {string} title @param {string} text @param {import("../ui/dom.js").Child} start */
  const task = (name, title, text, start) => h("section", {class: "card task"}, emblem(name), h("div", {}, h("h2", {}, title), hint(text)), start);
  const all = linkButton(t("All buckets"), viewUrl("buckets"), {kind: "quiet", small: true});
  return [
    pageHeader(buckets.length ? t("Hello, {}", name) : t("Welcome, {}", name), {description: t("Your files and websites, on machines that your community runs.")}),
    user && storage(user),
    h("div", {class: "tasks"},
      task("bucket", t("Store files"), t("Keep files in a private bucket, and share them by link or with other members."), newBucketButton()),
      task("globe", t("Publish a website"), t("Drop a folder, and it is online. Then add your own domain."), linkButton(t("Publish a site"), viewUrl("sites"), {icon: "upload"})),
      task("key", t("Connect an application"), t("Back up or sync your devices with rclone, restic or any S3 client."), linkButton(t("Get a key"), viewUrl("keys"), {icon: "key"}))),
    recent.length > 0 && h("div", {class: "recent"}, card({title: t("Recently changed"), flush: true, actions: all},
      table([t("Name"), t("Access"), t("Size"), t("Last change")], recent.map(bucket => [
        identity(emblem(bucket.site ? "globe" : "bucket"), bucketLink(bucket.name), fileCount(bucket.objects ?? 0)),
        accessBadge({...bucket, public: Boolean(bucket.public)}), size(bucket.bytes ?? 0), bucket.changed_ms && relativeTime(bucket.changed_ms),
      ])))),
  ];
}

/** @param {import("../session.js").User} user */
function storage({used_bytes: used, quota_bytes: quota}) {
  if (used === null) return null;
  return [
    h("section", {class: "storage"},
      h("h2", {}, t("Your storage")),
      h("p", {}, h("strong", {}, sizePart(used, quota)), " ", quota === null ? t("used, with no limit") : t("of {} used", sizeLimit(quota))),
      quota !== null && meter(t("Your storage"), used, quota)),
    quota !== null && used >= .95 * quota
      && notice("warn", t("Your storage is almost full. Delete files, older versions or snapshots, or ask your operator for a larger quota.")),
  ];
}
