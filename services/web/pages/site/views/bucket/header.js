// The title and the tabs that all views of a bucket share.

import {command, me, may, mayManage, isAdmin} from "../../session.js";
import {badge, link, pageHeader, plural, size, sizeLimit, sizePart, tabs, translator, viewUrl} from "../../ui.js";
import {bucketLabel} from "./names.js";

const t = await translator("buckets");

/**
 * The result of `bucket info`.
 * @typedef {object} BucketInfo
 * @property {string} name
 * @property {string[]} aliases
 * @property {number} objects
 * @property {number} bytes
 * @property {number | null} max_objects
 * @property {number | null} max_bytes
 * @property {string | null} user The owner, if that is a user.
 * @property {boolean} public
 * @property {boolean} versioned
 * @property {boolean} functions
 * @property {object | null} website
 * @property {string | null} site_url
 * @property {{groups: string[], exempt: string[]}} [site_login]
 * @property {boolean} [site_password]
 * @property {boolean} [site_password_needs_upgrade] A node of release 0.3 may serve the site without it.
 * @property {string} [application] The application whose site has the bucket's name.
 */

/** Null if the key may not run the command; a policy can still allow it to use the files. @param {string} bucket @returns {Promise<BucketInfo | null>} */
export const bucketInfo = bucket => command("bucket", "info", bucket).catch(() => null);

/** Whether the user may manage the bucket's snapshots, domains and members. An access key needs a role for that. @param {string} bucket */
export const mayAdminister = bucket => isAdmin() || (me().session && may(bucket, "owner"));

/** The first view of a bucket that the user may open. @param {string} bucket */
export const firstView = bucket => may(bucket, "read") || may(bucket, "write") ? "files" : mayManage(bucket) && "sharing";

/** @param {{public: boolean, site_login?: object, site_password?: boolean, site_password_needs_upgrade?: boolean}} bucket */
export function accessBadge(bucket) {
  if (bucket.site_password_needs_upgrade) return badge(t("Upgrade needed"), "warn", "eye");
  if (bucket.site_login) return badge(t("Members only"), "info", "users");
  if (bucket.site_password) return badge(t("Password"), "info", "key");
  return bucket.public ? badge(t("Public"), "warn", "eye") : badge(t("Private"), "neutral", "lock");
}

/** @param {number} count */
export const fileCount = count => plural(count, t("{} file"), t("{} files"));

/** @param {string} bucket @param {BucketInfo | null} info @param {string} current The view. @param {import("../../ui/dom.js").Child} [actions] */
export function bucketHeader(bucket, info, current, actions) {
  /** @type {[string, string, boolean][]} */
  const views = [
    ["files", t("Files"), firstView(bucket) === "files"], ["site", t("Site"), info?.website ? may(bucket, "write") || mayManage(bucket) : mayManage(bucket)],
    ["sharing", t("Sharing"), true], ["snapshots", t("Snapshots"), mayAdminister(bucket)], ["settings", t("Settings"), mayManage(bucket)],
  ];
  const usage = info && (info.max_bytes === null ? size(info.bytes) : t("{} of {}", sizePart(info.bytes, info.max_bytes), sizeLimit(info.max_bytes)));
  return [
    pageHeader(bucketLabel(bucket, info?.user), {
      parents: [current === "site" ? link(t("Sites"), "sites") : link(t("Buckets"), "buckets")], actions,
      badges: info && [accessBadge(info), info.website && badge(t("Site"), "info", "globe")],
      description: info && [fileCount(info.objects), usage, info.versioned && info.objects > 0 && t("including deleted files and older versions"),
        info.user && info.user !== me().name && t("owned by {}", info.user)].filter(Boolean).join(" · "),
    }),
    tabs(t("Bucket"), views.map(([view, label, isAllowed]) => isAllowed && [label, viewUrl(view, {bucket}), view === current])),
  ];
}
