// Who can use a bucket: users, groups, keys and the public; and how an application connects to it.

import {command, isAdmin, mayManage} from "../session.js";
import {action, avatar, badge, card, choices, dropdown, emblem, errorMessage, field, hint, identity, row, table, translator} from "../ui.js";
import {bucketHeader, bucketInfo, mayAdminister} from "./bucket/header.js";
import {bucketLabel} from "./bucket/names.js";
import {connectionCard, newKeyResult, rightChoices, rightsBadge} from "./keys/connect.js";

const t = await translator("sharing");

/** @import {Rights} from "../session.js" */
/** @typedef {Rights & {kind: "user" | "group", name: string, owns_bucket: boolean}} Share */
/** @typedef {Rights & {name: string, access_key: string, own: boolean, user?: string}} BucketKey */

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({bucket}) {
  const info = await bucketInfo(bucket), name = info?.name ?? bucket;
  const cards = await Promise.all([mayAdminister(name) && peopleCard(name).catch(errorMessage), mayManage(name) && keysCard(name).catch(errorMessage)]);
  return [bucketHeader(name, info, "sharing"), cards, info && mayManage(name) && publicCard(info), connectionCard(name)];
}

/** @param {string} bucket */
async function peopleCard(bucket) {
  /** @type {Share[]} */
  const shares = await command("bucket", "shares", bucket);
  const add = action(t("Share"), {
    icon: "share", kind: "primary", title: t("Share “{}”", bucketLabel(bucket)),
    fields: () => [
      dropdown(t("Share with"), "kind", [["--user", t("A user")], ["--group", t("A group")]]), field(t("Name"), "name"),
      choices(t("Permissions"), "rights", rightChoices()),
    ],
    args: ({kind, name, rights}) => ["trousseau", "bucket", "share", bucket, kind, name.toLowerCase(), rights.split(" ")],
  });
  /** @param {Share} share */
  const cells = share => [
    identity(share.kind === "group" ? emblem("users", "neutral") : avatar(share.name), share.name, share.kind === "group" && t("Group")),
    share.owns_bucket ? badge(t("Owner"), "info") : rightsBadge(share), !share.owns_bucket && shareActions(bucket, share),
  ];
  return card({title: t("People and groups"), icon: "users", description: t("They see this bucket when they log in."), actions: add, flush: true},
    shares.length > 0 && table([t("Name"), t("Permissions"), t("Actions")], shares.sort((a, b) => Number(b.owns_bucket) - Number(a.owns_bucket)).map(cells)));
}

/** @param {string} bucket @param {Share} share */
const shareActions = (bucket, {kind, name, write, owner}) => row(
  action(t("Change"), {
    title: t("Permissions of {}", name),
    fields: () => choices(t("Permissions"), "rights", rightChoices(), rightChoices()[owner ? 2 : write ? 1 : 0][0]),
    args: ({rights}) => ["trousseau", "bucket", "share", bucket, `--${kind}`, name, rights.split(" ")],
  }),
  action(t("Remove"), {
    danger: true, title: t("Remove {}", name), description: t("Their access ends at once, unless a group or the policy also grants it."),
    args: () => ["trousseau", "bucket", "unshare", bucket, `--${kind}`, name],
  }));

/** @param {string} bucket */
async function keysCard(bucket) {
  /** @type {BucketKey[]} */
  const keys = await command("bucket", "key", "list", bucket);
  const add = action(t("New key"), {
    icon: "plus", wide: true, submit: t("Create"), description: t("The key is limited to this bucket."),
    fields: () => [
      field(t("Name"), "name", {placeholder: t("Laptop")}),
      choices(t("Permissions"), "write", rightChoices().slice(0, 2).map(([, label, help], index) => [index ? "--write" : "", label, help])),
    ],
    args: ({name, write}) => ["trousseau", "bucket", "key", "add", bucket, name, write],
    result: key => newKeyResult(key, bucket),
  });
  /** @param {BucketKey} key */
  const revoke = key => (key.own || isAdmin()) && action(t("Revoke"), {
    danger: true, title: t("Revoke “{}”", key.name), description: t("Applications and links that use this key lose their access to the bucket at once."),
    args: () => key.own ? ["trousseau", "bucket", "key", "remove", bucket, key.access_key]
      : ["trousseau", "key", "deny", key.access_key, "--bucket", bucket, "--read", "--write", "--owner"],
  });
  return card({title: t("Keys"), icon: "key", description: t("For applications, and for people without an account."), actions: add, flush: true},
    keys.length > 0 && table([t("Name"), t("Permissions"), t("Actions")], keys.map(key => [
      identity(emblem("key", "neutral"), key.name, [key.access_key, key.user && ` · ${key.user}`]), rightsBadge(key), revoke(key),
    ])));
}

/** @param {import("./bucket/header.js").BucketInfo} info */
function publicCard({name, public: isPublic, website, site_password, site_login}) {
  const change = isPublic
    ? action(t("Make private"), {description: website && t("Visitors can no longer open the site."), args: () => ["trousseau", "bucket", "public", name, "off"]})
    : action(t("Make public"), {
      danger: true, description: t("Anyone on the internet will be able to read all files in this bucket."),
      args: () => ["trousseau", "bucket", "public", name, "on"],
    });
  return card({
    title: t("Public access"), icon: isPublic ? "eye" : "lock", actions: change,
    description: isPublic ? t("The bucket's policy lets anyone on the internet access files.") : t("The bucket's policy allows no public access."),
  }, isPublic && site_password && hint(t("While the site has a password, visitors need it.")),
  isPublic && site_login && hint(t("While the site has a login, only its groups can visit it.")));
}
