// @ts-nocheck
// All access keys, with their permissions and roles.

import {action, dropdown, field, h, newKey, row, t, table} from "../elements.js";
import {command, session} from "../session.js";

export default async function () {
  const cells = key => [key.name, h("small", {}, key.access_key), key.root ? "root" : key.role, key.may, actions(key)];
  return [
    h("h1", {}, t("Keys")),
    h("section", {class: "card"},
      action(t("New key"), {
        fields: () => [
          field(t("Name"), "name"), dropdown(t("Can create buckets"), "creates", [["", t("no")], ["--create-buckets", t("yes")]]),
        ],
        args: ({name, creates}) => ["trousseau", "key", "create", name, creates],
        result: newKey,
      }),
      table([t("Name"), t("Access key"), t("Role"), t("Permissions"), t("Actions")], (await command("key", "list")).map(cells))),
  ];
}

function actions({access_key, root, role}) {
  const rights = [["--read", t("read")], ["--read --write", t("read and write")], ["--read --write --owner", t("owner")]];
  const roles = [["none", t("none")], ["inspect", t("inspect: can view status and logs")], ["admin", t("admin: full access")]];
  return row(
    !root && action(t("Grant access"), {
      fields: () => [field(t("Bucket"), "bucket"), dropdown(t("Permissions"), "flags", rights)],
      args: ({bucket, flags}) => ["trousseau", "key", "allow", access_key, "--bucket", bucket, flags.split(" ")],
    }),
    !root && action(t("Set role"), {
      fields: () => dropdown(t("Role"), "next", roles, role),
      args: ({next}) => ["trousseau", "key", "role", access_key, next],
    }),
    access_key !== session.accessKey && action(t("Delete"), {args: () => ["trousseau", "key", "delete", access_key]}));
}
