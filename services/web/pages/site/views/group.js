// The members of a group.

import {action, emptyState, field, link, menu, navigate, pageHeader, translator} from "../ui.js";
import {userTable} from "./users/list.js";

const t = await translator("users");

/** @param {string} name @param {() => unknown} [after] */
export const deleteGroupButton = (name, after) => action(t("Delete group"), {
  icon: "trash", danger: true, title: t("Delete {}", name), after, args: () => ["trousseau", "user", "group", "delete", name],
  description: t("Its members lose the access that they have through this group. Their accounts stay."),
});

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({name}) {
  const add = action(t("Add members"), {
    icon: "plus", kind: "primary", fields: () => field(t("Users"), "users", {}, t("Separate several names with spaces or commas.")),
    args: ({users}) => ["trousseau", "user", "group", "add", name, users.toLowerCase().split(/[\s,]+/)],
  });
  return [
    pageHeader(name, {
      parents: [link(t("Groups"), "users", {groups: 1})], description: t("To give this group access, open the Sharing tab of a bucket."),
      actions: [add, menu(t("More actions"), () => deleteGroupButton(name, () => navigate("users", {groups: 1})))],
    }),
    await userTable({
      group: name, empty: emptyState("users", t("No members yet")),
      actions: user => action(t("Remove from group"), {
        icon: "close", danger: true, title: t("Remove {} from {}", user.name, name), args: () => ["trousseau", "user", "group", "remove", name, user.name],
      }),
    }),
  ];
}
