// The keys that act for a user.

import {command, me} from "../../session.js";
import {action, choices, dropdown, emblem, field, h, hint, identity, relativeTime, row, translator} from "../../ui.js";
import {bucketLabel} from "../bucket/names.js";
import {newKeyResult, rightChoices, rightsBadge} from "./connect.js";

const t = await translator("keys");

/**
 * A row of `user key list`.
 * @typedef {import("../../session.js").Rights & {
 *   name: string, access_key: string, user: string, bucket: string | null, expires_ms: number | null, last_used_ms: number | null
 * }} UserKey
 */

/** Leaves out the keys of share links, which have their own list. @param {string} user */
export async function userKeys(user) {
  /** @type {[UserKey[], import("../links/list.js").Link[]]} */
  const [keys, links] = await Promise.all([
    command("user", "key", "list", user),
    command("user", "link", "list", user).catch(() => []), // release 0.3 lacks this command
  ]);
  return keys.filter(key => !links.some(link => link.id === key.access_key));
}

/** @param {{name: string, access_key: string}} key */
export const keyName = key => identity(emblem("key", "neutral"), key.name, key.access_key);

/** @param {{last_used_ms: number | null}} key */
export const lastUse = ({last_used_ms}) => h("span", {class: "hint"}, last_used_ms ? relativeTime(last_used_ms) : t("Not yet"));

/** @param {string} name @param {string[]} args */
export const deleteKeyButton = (name, args) => action(t("Delete"), {
  icon: "trash", danger: true, title: t("Delete the key “{}”", name), description: t("Applications and links that use this key stop working at once."),
  args: () => ["trousseau", ...args],
});

/** @param {UserKey} key */
export const deleteUserKeyButton = key => deleteKeyButton(key.name, ["user", "key", "delete", key.user, key.access_key]);

/** @param {UserKey} key */
export const scope = key => row(rightsBadge(key), key.bucket ? bucketLabel(key.bucket) : t("All buckets"));

/** @param {UserKey} key */
export const expiry = key => h("span", {class: "hint"}, key.expires_ms ? relativeTime(key.expires_ms) : t("Never"));

/** Creates a key for the user who is logged in. */
export const newUserKeyButton = () => action(t("New key"), {
  icon: "plus", kind: "primary", wide: true, submit: t("Create"), description: t("Give each application its own key, with only the rights that it needs."),
  fields: () => [
    field(t("Name"), "name", {placeholder: t("Laptop")}),
    h("div", {class: "field-pair"},
      dropdown(t("Bucket"), "bucket", [["", t("All my buckets")], ...me().rights.map(([name]) => /** @type {[string, string]} */ ([name, bucketLabel(name)]))]),
      dropdown(t("Expires"), "time", [["", t("Never")], ["30d", t("In 30 days")], ["365d", t("In a year")]])),
    choices(t("Permissions"), "rights", [...rightChoices().slice(0, 2), ["", t("Everything that I may do"), t("Also change settings, and create and delete buckets.")]], "--read --write"),
    hint(t("A key can create buckets only if it has all your buckets and all your permissions.")),
  ],
  args: ({name, bucket, time, rights}) => ["trousseau", "user", "key", "create", me().name, name, bucket && ["--bucket", bucket], rights.split(" "), time && ["--for", time]],
  result: (key, {bucket}) => newKeyResult(key, bucket),
});
