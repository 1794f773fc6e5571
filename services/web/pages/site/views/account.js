// The user's own account: quota, login methods, sessions and access keys.

import {loginOptions, postSigned} from "../logins.js";
import {command, me} from "../session.js";
import {action, badge, card, emblem, emptyState, hint, identity, meter, pageHeader, relativeTime, row, sizeLimit, sizePart, stat, stats, table, translator} from "../ui.js";
import {devicesCard} from "./account/devices.js";
import {exportCard} from "./account/export.js";
import {methodsCard, transferNotice} from "./account/methods.js";
import {profileCard} from "./account/profile.js";
import {deleteUserKeyButton, keyName, lastUse, newUserKeyButton, scope, userKeys} from "./keys/user-keys.js";

const t = await translator("account");

/** @typedef {{session: string, method: string, address: string, browser: string, created_ms: number, expires_ms: number, current: boolean}} Session */

/** @param {import("../session.js").User} user */
function usage({quota_bytes: quota, used_bytes: used, buckets, groups}) {
  const amount = used === null ? t("Unknown") : sizePart(used, quota);
  return stats(
    quota === null ? stat(t("Storage"), amount, hint(t("No limit")))
      : stat(t("Storage"), t("{} of {}", amount, sizeLimit(quota)), meter(t("Quota"), used ?? 0, quota)),
    stat(t("Your buckets"), buckets.length),
    groups.length > 0 && stat(t("Groups"), groups.length, hint(groups.join(", "))));
}

/** @param {string} user @param {Session[]} sessions @param {string | null} provider */
function sessionsCard(user, sessions, provider) {
  /** @type {Record<string, string>} */
  const methods = {password: t("Password"), passkey: t("Passkey"), provider: provider ?? "OpenID Connect", "web-identity": "AssumeRoleWithWebIdentity"};
  const consequence = t("Presigned URLs and temporary credentials that were created in a session end with it.");
  const endOthers = sessions.length > 1 && action(t("End the others"), {
    title: t("End all other sessions"), description: consequence, args: () => ["trousseau", "user", "session", "end", user, "--others"],
  });
  const rows = sessions.toSorted((a, b) => Number(b.current) - Number(a.current) || b.created_ms - a.created_ms).map(one => [
    identity(emblem("activity", one.current ? "good" : "neutral"), one.browser || t("A program"), `${methods[one.method] ?? one.method} · ${one.address}`),
    relativeTime(one.created_ms), relativeTime(one.expires_ms),
    one.current ? badge(t("This browser"), "good")
      : action(t("End"), {title: t("End the session"), description: consequence, args: () => ["trousseau", "user", "session", "end", user, one.session]}),
  ]);
  return card({title: t("Sessions"), description: t("Where you are logged in. End a session that you do not recognise."), actions: endOthers, flush: true},
    table([t("Device"), t("Started"), t("Expires"), t("Actions")], rows));
}

/** @param {import("./keys/user-keys.js").UserKey[]} keys */
const keysCard = keys => card(
  {title: t("Access keys"), description: t("For programs such as rclone. A key never has more rights than you."), actions: newUserKeyButton(), flush: true},
  table([t("Name"), t("Permissions"), t("Last use"), t("Actions")], keys.map(key => [keyName(key), scope(key), lastUse(key), deleteUserKeyButton(key)]),
    emptyState("key", t("No keys yet"), t("Create one for each device, so that you can delete it if the device is lost."))));

export default async function () {
  const {name} = me();
  const [user, sessions, keys, methods, {provider, public_url, sends_mail}] = await Promise.all([
    command("user", "info", name), command("user", "session", "list", name), userKeys(name), postSigned("methods"), loginOptions(),
  ]);
  return [
    pageHeader(t("Account"), {description: t("You are logged in as {}.", name), badges: user.role && row(badge(user.role, "info", "shield"))}),
    transferNotice(name, methods, provider, public_url),
    usage(user), profileCard(user, methods, provider, sends_mail),
    methodsCard(name, methods, provider), devicesCard(name, methods, provider), sessionsCard(name, sessions, provider), keysCard(keys), exportCard(name),
  ];
}
