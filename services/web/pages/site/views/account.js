// The user's own account: quota, login methods, sessions and access keys.

import {postSigned, providerName} from "../logins.js";
import {endpoint} from "../s3.js";
import {command, me} from "../session.js";
import {
  action, badge, card, copyField, copyable, dropdown, emblem, emptyState, field, hint, identity, meter, notice, pageHeader, relativeTime,
  row, size, stat, stats, table, translator,
} from "../ui.js";
import {methodsCard} from "./account/methods.js";

const t = await translator("account");

/** @typedef {{name: string, role: string | null, quota_bytes: number | null, used_bytes: number | null, buckets: string[], groups: string[]}} User */
/** @typedef {{session: string, method: string, address: string, browser: string, created_ms: number, expires_ms: number, current: boolean}} Session */
/** @typedef {{name: string, access_key: string, bucket: string | null, write: boolean, expires_ms: number | null}} Key */

/** @param {User} user */
function usage({quota_bytes: quota, used_bytes: used, buckets, groups}) {
  const amount = used === null ? t("Unknown") : size(used);
  return stats(
    quota === null ? stat(t("Storage"), amount, hint(t("No limit")))
      : stat(t("Storage"), t("{} of {}", amount, size(quota)), meter(t("Quota"), used ?? 0, quota)),
    stat(t("Your buckets"), buckets.length),
    groups.length > 0 && stat(t("Groups"), groups.length, hint(groups.join(", "))));
}

/** @param {string} user @param {Session[]} sessions @param {string | null} provider */
function sessionsCard(user, sessions, provider) {
  /** @type {Record<string, string>} */
  const methods = {password: t("Password"), passkey: t("Passkey"), provider: provider ?? "OpenID Connect", "web-identity": "AssumeRoleWithWebIdentity"};
  const consequence = t("Share links and temporary credentials that were created in a session end with it.");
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

/** @param {string} user */
const createKey = user => action(t("New key"), {
  icon: "plus",
  fields: () => [
    field(t("Name"), "name", {placeholder: "laptop"}),
    dropdown(t("Bucket"), "bucket", [["", t("All my buckets")], ...me().rights.map(([name]) => /** @type {[string, string]} */ ([name, name]))]),
    dropdown(t("Access"), "rights", [["", t("Everything that I may do")], ["--read --write", t("Read and write")], ["--read", t("Read only")]]),
    dropdown(t("Expires"), "duration", [["", t("Never")], ["1d", t("In a day")], ["30d", t("In a month")], ["365d", t("In a year")]]),
  ],
  args: ({name, bucket, rights, duration}) =>
    ["trousseau", "user", "key", "create", user, name, bucket && ["--bucket", bucket], rights.split(" "), duration && ["--for", duration]],
  result: key => [
    notice("warn", t("The secret key will not be shown again.")),
    copyField(t("Endpoint"), me().public_s3 ?? endpoint ?? ""), copyField(t("Access key"), key.access_key), copyField(t("Secret key"), key.secret_key),
  ],
});

/** @param {string} user @param {Key[]} keys */
function keysCard(user, keys) {
  const rows = keys.map(key => [
    identity(emblem("key", "neutral"), key.name, `${key.bucket ?? t("All my buckets")} · ${key.write ? t("Read and write") : t("Read only")}`),
    copyable(key.access_key), key.expires_ms === null ? t("Never") : relativeTime(key.expires_ms),
    action(t("Delete"), {
      title: t("Delete the key {}", key.name), danger: true, description: t("Programs that use this key lose their access at once."),
      args: () => ["trousseau", "user", "key", "delete", user, key.access_key],
    }),
  ]);
  return card({title: t("Access keys"), description: t("For programs such as rclone. A key never has more rights than you."), actions: createKey(user), flush: true},
    table([t("Name"), t("Access key"), t("Expires"), t("Actions")], rows,
      emptyState("key", t("No keys yet"), t("Create one for each device, so that you can delete it if the device is lost."))));
}

export default async function () {
  const {name} = me();
  const [user, sessions, keys, methods, provider] = await Promise.all([
    command("user", "info", name), command("user", "session", "list", name), command("user", "key", "list", name), postSigned("methods"), providerName(),
  ]);
  return [
    pageHeader(t("Account"), {description: t("You are logged in as {}.", name), badges: user.role && row(badge(user.role, "info", "shield"))}),
    usage(user), methodsCard(name, methods, provider), sessionsCard(name, sessions, provider), keysCard(name, keys),
  ];
}
