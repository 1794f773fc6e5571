// One user, as an administrator sees them: usage, buckets, groups, keys and sessions.

import {command} from "../session.js";
import {action, card, emblem, grid, hint, identity, link, menu, meter, number, pageHeader, relativeTime, sizeLimit, sizePart, stat, stats, table, translator} from "../ui.js";
import {bucketLink} from "./bucket/list.js";
import {deleteUserKeyButton, keyName, lastUse, scope, userKeys} from "./keys/user-keys.js";
import {linksCard} from "./links/list.js";
import {eraseButton} from "./users/erase.js";
import {quotaButton, userActions, userBadges} from "./users/list.js";
import {profileButton} from "./users/profile.js";

const t = await translator("users");

/** @typedef {{session: string, method: string, address: string, browser: string, created_ms: number}} Session */

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({name}) {
  /** @type {[import("../session.js").User, import("./keys/user-keys.js").UserKey[], Session[]]} */
  const [user, keys, sessions] = await Promise.all([command("user", "info", name), userKeys(name), command("user", "session", "list", name)]);
  const {used_bytes: used, quota_bytes: quota} = user;
  const endAll = sessions.length > 0 && action(t("End all sessions"), {
    danger: true, description: t("The user must log in again. Their keys keep working."), args: () => ["trousseau", "user", "session", "end", name, "--all"],
  });
  /** @param {import("../ui/dom.js").Child[]} entries */
  const list = entries => entries.length ? entries : hint(t("None"));
  return [
    pageHeader(name, {
      description: [user.display_name, user.email].filter(Boolean).join(" · "),
      parents: [link(t("Users"), "users")], badges: userBadges(user), actions: [quotaButton(user), menu(t("More actions"), () => [profileButton(user), userActions(user, true), eraseButton(name)])],
    }),
    stats(
      stat(t("Storage"), used === null ? "–" : sizePart(used, quota), quota !== null && used !== null && meter(t("Quota of {}", name), used, quota)),
      stat(t("Quota"), quota === null ? t("No limit") : sizeLimit(quota)), stat(t("Buckets"), number(user.buckets.length)),
      stat(t("Last login"), user.last_login_ms ? relativeTime(user.last_login_ms) : t("Never"))),
    grid(
      card({title: t("Buckets")}, list(user.buckets.map(bucket => identity(emblem("bucket"), bucketLink(bucket))))),
      card({title: t("Groups")}, list(user.groups.map(group => identity(emblem("users"), link(group, "group", {name: group})))))),
    card({title: t("Keys"), flush: true}, table([t("Name"), t("Permissions"), t("Last use"), t("Actions")],
      keys.map(key => [keyName(key), scope(key), lastUse(key), deleteUserKeyButton(key)]), hint(t("None")))),
    await linksCard(name),
    card({title: t("Sessions"), flush: true, actions: endAll}, table([t("Browser"), t("Address"), t("Login")],
      sessions.map(entry => [entry.browser, entry.address, [relativeTime(entry.created_ms), ` · ${entry.method}`]]), hint(t("None")))),
  ];
}
