// Erases a user with their buckets, after showing what will go.

import {command, me} from "../../session.js";
import {button, emblem, h, identity, navigate, openAction, plural, size, stack, translator} from "../../ui.js";

const t = await translator("links");

/**
 * A bucket in the result of `user erase`.
 * @typedef {{
 *   name: string, objects: number, bytes: number, snapshots: number, site: boolean, functions: boolean, aliases: string[], shared_with: string[], locked: boolean
 * }} Contents
 */

/** @param {Contents} bucket */
function describe(bucket) {
  if (bucket.locked) return identity(emblem("lock", "warn"), bucket.name, t("It has locked files, so it stays, and the user stays suspended."));
  return identity(emblem("bucket", "bad"), bucket.name, [
    plural(bucket.objects, t("{} file"), t("{} files")), size(bucket.bytes), bucket.snapshots > 0 && t("snapshots"), bucket.site && t("a site"),
    bucket.functions && t("functions"), ...bucket.aliases, bucket.shared_with.length > 0 && t("shared with {}", bucket.shared_with.join(", ")),
  ].filter(Boolean).join(" · "));
}

/** @param {string} name */
async function ask(name) {
  const {buckets, writable_buckets: writable} = await command("user", "erase", name, "--dry-run"), words = ["user", "erase", name, "--yes"];
  /** One command deletes for a limited time. @returns {Promise<unknown>} */
  const run = () => command(...words).catch(error => {
    if (error.coded?.code === "erasure-incomplete" && dialog.open) return run();
    throw error;
  });
  const dialog = openAction(t("Erase"), {
    danger: true, confirm: name, title: t("Erase {}", name), args: () => ["trousseau", words], run, after: () => navigate("users"),
    description: stack(
      h("p", {}, t("This deletes the user's login, keys, links and buckets, including older versions and the trash. It cannot be undone.")),
      buckets.map(describe),
      h("p", {}, t("These stay: backups, logs, the accounts and data inside applications, and files in the buckets of others."),
        writable.length > 0 && ` ${t("The user could write to: {}.", writable.join(", "))}`)),
  });
}

/** @param {string} name */
export const eraseButton = name => !(me().session && me().name === name)
  && button(t("Erase with all data"), () => ask(name), {icon: "trash", kind: "danger"});
