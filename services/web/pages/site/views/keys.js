// A user's own keys, and for administrators the keys that belong to no user.

import {command, isAdmin, me, session} from "../session.js";
import {action, badge, checkbox, choices, emblem, emptyState, field, h, identity, menu, pageHeader, relativeTime, row, tabs, translator, viewUrl} from "../ui.js";
import {dataTable, matching} from "../ui/data-table.js";
import {bucketLabel} from "./bucket/names.js";
import {connectionCard, newKeyResult, rightChoices} from "./keys/connect.js";
import {deleteKeyButton, deleteUserKeyButton, expiry, lastUse, newUserKeyButton, scope, userKeys} from "./keys/user-keys.js";
import {roleChoices, roleName} from "./users/roles.js";

const t = await translator("keys");

/**
 * A row of `key list`.
 * @typedef {object} Key
 * @property {string} name
 * @property {string} access_key
 * @property {boolean} root
 * @property {boolean} create_buckets
 * @property {string | null} role
 * @property {number} created_ms
 * @property {number | null} last_used_ms
 * @property {(import("../session.js").Rights & {bucket: string})[]} rights
 */

const SHOWN_RIGHTS_MAX = 5, PAGE_KEYS = 500;

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({all}) {
  const showsOwn = me().session && !(all && isAdmin());
  return [
    pageHeader(t("Keys"), {description: t("A key lets an application use buckets over S3."), actions: showsOwn ? newUserKeyButton() : newKeyButton()}),
    me().session && isAdmin() && tabs(t("Keys"), [[t("My keys"), viewUrl("keys"), showsOwn], [t("Cluster keys"), viewUrl("keys", {all: 1}), !showsOwn]]),
    showsOwn ? [await ownKeys(), connectionCard()] : await clusterKeys(),
  ];
}

/** A phone has no room for the column of the last use. @param {{name: string, access_key: string, last_used_ms: number | null}} key */
const nameCell = key => identity(emblem("key", "neutral"), key.name,
  [h("span", {class: "hide-on-phone"}, key.access_key), h("span", {class: "only-on-phone"}, t("Last use"), " · ", lastUse(key))]);

const empty = () => emptyState("key", t("No keys yet"), t("Create a key to connect a backup program, a sync client or a script. You can delete it at any time."));

async function ownKeys() {
  return dataTable({
    label: t("Keys"), search: t("Search keys"), empty: empty(), sortBy: 0,
    load: matching(await userKeys(me().name), key => `${key.name} ${key.access_key} ${key.bucket ?? ""} ${bucketLabel(key.bucket ?? "")}`),
    columns: [
      {label: t("Name"), cell: nameCell, sort: key => key.name},
      {label: t("Permissions"), hideOn: "phone", cell: scope},
      {label: t("Last use"), width: "9rem", hideOn: "phone", cell: lastUse, sort: key => key.last_used_ms ?? 0},
      {label: t("Expires"), width: "9rem", hideOn: "tablet", cell: expiry},
      {label: t("Actions"), kind: "actions", cell: key => menu(t("Actions for {}", key.name), () => deleteUserKeyButton(key))},
    ],
  });
}

/** @param {string} search @param {string[]} position @returns {Promise<import("../ui/data-table.js").Page<Key>>} */
async function page(search, ...position) {
  /** @type {Key[]} */
  const rows = await command("key", "list", `--search=${search}`, "--limit", String(PAGE_KEYS), ...position);
  return {rows, next: rows.length === PAGE_KEYS ? () => page(search, "--after", rows[PAGE_KEYS - 1].name) : undefined};
}

const clusterKeys = () => dataTable({
  label: t("Keys"), search: t("Search by name, key or bucket"), empty: empty(), load: search => page(search),
  columns: [
    {label: t("Name"), cell: nameCell, sort: key => key.name},
    {label: t("Permissions"), hideOn: "phone", cell: permissions},
    {label: t("Last use"), width: "9rem", hideOn: "phone", cell: lastUse, sort: key => key.last_used_ms ?? 0},
    {label: t("Created"), width: "9rem", hideOn: "tablet", cell: key => h("span", {class: "hint"}, relativeTime(key.created_ms)), sort: key => key.created_ms},
    {
      label: t("Actions"), kind: "actions",
      cell: key => !(key.root && key.access_key === session.accessKey) && menu(t("Actions for {}", key.name), () => actions(key)),
    },
  ],
});

/** @param {Key} key */
function permissions({root, role, create_buckets, rights}) {
  if (root) return badge(t("Root: all rights"), "warn", "shield");
  const describe = (/** @type {Key["rights"][0]} */ {bucket, read, write, owner}) =>
    `${bucket} (${owner ? t("Manage") : read && write ? t("Read and write") : write ? t("Write only") : t("Read")})`;
  const buckets = rights.slice(0, SHOWN_RIGHTS_MAX).map(describe).join(", "), others = rights.slice(SHOWN_RIGHTS_MAX).map(describe);
  return row(role && badge(roleName(role), "warn", "shield"), create_buckets && badge(t("Creates buckets")), h("span", {}, buckets),
    others.length > 0 && h("small", {title: others.join(", ")}, `+${others.length}`));
}

const newKeyButton = () => action(t("New key"), {
  icon: "plus", kind: "primary", wide: true, submit: t("Create"), description: t("This key belongs to no user. It has no rights on existing buckets until you grant them."),
  fields: () => [field(t("Name"), "name"), checkbox(t("Can create buckets"), "creates", {value: "--create-buckets"})],
  args: ({name, creates}) => ["trousseau", "key", "create", name, creates],
  result: key => newKeyResult(key),
});

/** @param {Key} key */
const actions = ({name, access_key, root, role}) => [
  !root && action(t("Grant access"), {
    icon: "share", fields: () => [field(t("Bucket"), "bucket"), choices(t("Permissions"), "flags", rightChoices())],
    args: ({bucket, flags}) => ["trousseau", "key", "allow", access_key, "--bucket", bucket, flags.split(" ")],
  }),
  !root && action(t("Set role"), {
    icon: "shield", fields: () => roleChoices(role), args: values => ["trousseau", "key", "role", access_key, values.role],
  }),
  access_key !== session.accessKey && deleteKeyButton(name, ["key", "delete", access_key]),
];
