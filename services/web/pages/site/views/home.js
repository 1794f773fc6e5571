// The first page of a user: their applications, files, shares and sites.

import {command, me} from "../session.js";
import {
  avatar, emblem, errorMessage, h, hint, icon, linkButton, meter, notice, pageHeader, size, sizeLimit, sizePart, stylesheet, translator, viewUrl,
} from "../ui.js";
import {tile} from "../ui/tile.js";
import {accessBadge, fileCount, firstView} from "./bucket/header.js";
import {newBucketButton, siteAddress, usableBuckets} from "./bucket/list.js";
import {bucketLabel, myFiles, owns} from "./bucket/names.js";

const t = await translator("home");
await stylesheet("buckets");

/** @import {Bucket} from "./bucket/list.js" */
/** @import {Child} from "../ui/dom.js" */

/** A section shows the buckets that changed last. */
const SECTION_BUCKETS_MAX = 8;

export default async function () {
  const {name, user} = me();
  const [{rows, next}, profile, applications] = await Promise.all([
    usableBuckets(), command("user", "show", name), command("user", "app", "list", name).then(applicationSection, errorMessage),
  ]);
  const personal = rows.find(bucket => bucket.name === myFiles() && owns(bucket.name));
  const others = rows.filter(bucket => bucket !== personal).sort((a, b) => (b.changed_ms ?? 0) - (a.changed_ms ?? 0));
  const own = others.filter(bucket => owns(bucket.name)), displayName = profile.display_name || name;
  /** @param {Bucket[]} buckets @param {string} view The complete list. */
  const tiles = (buckets, view) => [
    ...buckets.slice(0, SECTION_BUCKETS_MAX).map(bucketTile),
    ...next || buckets.length > SECTION_BUCKETS_MAX ? [tile(emblem("more", "neutral"), t("Show all"), viewUrl(view))] : [],
  ];
  return [
    pageHeader(rows.length ? t("Hello, {}", displayName) : t("Welcome, {}", displayName),
      {description: t("Your applications, files and websites, on machines that your community runs.")}),
    applications,
    section(t("Files"), [
      personal ? bucketTile(personal) : tile(emblem("folder"), t("My files"), viewUrl("my-files"), t("Private until you share them")),
      ...tiles(own.filter(bucket => !bucket.site), "buckets"),
    ], {action: newBucketButton()}),
    section(t("Shared with me"), tiles(others.filter(bucket => !owns(bucket.name)), "buckets"),
      {empty: t("Files that others share with you or your groups appear here.")}),
    section(t("My sites"), tiles(own.filter(bucket => bucket.site), "sites"), {
      empty: t("Drop a folder, and it is online. Then add your own domain."), action: linkButton(t("Publish a site"), viewUrl("sites"), {icon: "upload"}),
    }),
    user && storage(user),
  ];
}

/** @param {string} title @param {Child[]} tiles @param {{empty?: string, action?: Child}} [options] */
const section = (title, tiles, {empty, action} = {}) => h("section", {class: "home-section", "aria-label": title},
  h("div", {class: "row"}, h("h2", {}, title), action), tiles.length ? h("ul", {class: "tiles"}, tiles) : hint(empty));

/** @param {{name: string, url: string | null}[]} applications */
const applicationSection = applications => applications.length > 0 && section(t("My applications"),
  applications.map(({name, url}) => tile(avatar(name), name, url, url ? new URL(url).host : t("No web address"), url && icon("external"))));

/** @param {Bucket} bucket */
function bucketTile(bucket) {
  const {name, user, site} = bucket, label = bucketLabel(name, user), view = site && owns(name) && name !== myFiles() ? "site" : firstView(name);
  const details = [
    site && siteAddress(bucket)?.host || `${fileCount(bucket.objects ?? 0)} · ${size(bucket.bytes ?? 0)}`,
    user && !owns(name) && label === name && ` · ${user}`,
  ];
  return tile(emblem(site ? "globe" : owns(name) ? "folder" : "users"), label, view && viewUrl(view, {bucket: name}), details,
    bucket.public && accessBadge({...bucket, public: true}));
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
      && notice("warn", t("Your storage is almost full. Delete files or snapshots, empty the trash, or ask your operator for a larger quota.")),
  ];
}
