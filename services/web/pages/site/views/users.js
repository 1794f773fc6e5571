// All users, and the groups.

import {command} from "../session.js";
import {action, emblem, emptyState, identity, link, menu, navigate, number, pageHeader, tabs, translator, viewUrl} from "../ui.js";
import {dataTable, matching} from "../ui/data-table.js";
import {deleteGroupButton} from "./group.js";
import {invitationResult, newNameField, quotaButton, quotaField, userActions, userTable} from "./users/list.js";
import {profileButton, profileFields, profileOptions} from "./users/profile.js";
import {roleChoices} from "./users/roles.js";

const t = await translator("users");

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({groups}) {
  const empty = emptyState("users", t("No users yet"), t("Invite the members of your association. Each gets a login, a quota, and their own buckets and sites."));
  return [
    pageHeader(t("Users"), {description: t("People who log in to this console."), actions: groups ? newGroupButton() : inviteButton()}),
    tabs(t("Users and groups"), [[t("People"), viewUrl("users"), !groups], [t("Groups"), viewUrl("users", {groups: 1}), Boolean(groups)]]),
    await (groups ? groupTable() : userTable({empty, actions: user => [quotaButton(user), profileButton(user), userActions(user)]})),
  ];
}

/** @param {import("../ui/forms.js").Values} values */
const invitation = ({name, quota, role, ...profile}) => [
  "user", "invite", name, ...quota ? ["--quota", quota.replaceAll(" ", "")] : [], ...role === "none" ? [] : ["--role", role], ...profileOptions(profile),
];

const inviteButton = () => action(t("Invite a user"), {
  icon: "plus", kind: "primary", description: t("You get a link with which they set up their login."),
  fields: () => [newNameField(t("The name with which they log in, in lower case.")), profileFields(), quotaField("5GiB"), roleChoices()],
  args: values => ["trousseau", invitation(values)],
  async run(values) {
    // For an existing user, the command would make a link that takes over their account.
    const existing = await command("user", "info", values.name).catch(error => {
      if (error.coded?.code !== "no-such-user") throw error;
    });
    if (existing) throw new Error(t("A user named {} already exists.", values.name));
    return command(...invitation(values));
  },
  result: invitationResult,
});

const newGroupButton = () => action(t("New group"), {
  icon: "plus", kind: "primary", submit: t("Create"), fields: () => newNameField(t("In lower case, such as board or choir.")),
  args: ({name}) => ["trousseau", "user", "group", "create", name], after: (_, {name}) => navigate("group", {name}),
});

async function groupTable() {
  /** @type {{name: string, members: number}[]} */
  const groups = await command("group", "list");
  return dataTable({
    label: t("Groups"), search: t("Search groups"), load: matching(groups, group => group.name),
    columns: [
      {label: t("Name"), cell: ({name}) => identity(emblem("users"), link(name, "group", {name})), sort: group => group.name},
      {label: t("Members"), kind: "number", width: "7rem", cell: group => number(group.members), sort: group => group.members},
      {label: t("Actions"), kind: "actions", cell: ({name}) => menu(t("Actions for {}", name), () => deleteGroupButton(name))},
    ],
    empty: emptyState("users", t("No groups yet"), t("Share a bucket or a site with a group, and all its members get access, including those who join later.")),
  });
}
