// The table of users, and the actions on one user.

import {command, me} from "../../session.js";
import {
  action, avatar, badge, copyField, date, field, h, hint, identity, link, menu, meter, navigate, nodeMessage, notice, refresh, relativeTime, row, size, sizeLimit, sizePart, sizeArgument,
  stylesheet, translator,
} from "../../ui.js";
import {dataTable} from "../../ui/data-table.js";
import {localWarning} from "../keys/connect.js";
import {roleChoices, roleName} from "./roles.js";

const t = await translator("users");
await stylesheet("buckets");

/** @import {User} from "../../session.js" */
/** @import {Child} from "../../ui/dom.js" */

const FIRST_PAGE_USERS = 100, PAGE_USERS = 500;

/** The field for the name of a new user or group. @param {string} help */
export const newNameField = help => field(t("Name"), "name", {pattern: "[a-z0-9][a-z0-9._@\\-]{0,39}", title: "a-z 0-9 . _ - @"}, help);

/** @param {User} user */
export function userBadges({state, role, invited_until_ms}) {
  const states = {
    "active": badge(t("Active"), "good"), "invited": badge(t("Invited"), "info"), "suspended": badge(t("Suspended"), "bad"),
    "never logged in": invited_until_ms ? badge(t("Link expired"), "warn") : badge(t("No login yet")),
  };
  return row(states[state], role && badge(roleName(role), "warn", "shield"));
}

/** @param {User} user */
function usage({name, used_bytes, quota_bytes}) {
  if (used_bytes === null) return "–";
  if (quota_bytes === null) return size(used_bytes);
  return h("div", {class: "usage"},
    h("span", {}, sizePart(used_bytes, quota_bytes), h("small", {class: "hide-on-phone"}, ` / ${sizeLimit(quota_bytes)}`)), meter(t("Quota of {}", name), used_bytes, quota_bytes));
}

/** @param {{group?: string, empty: Child, actions: (user: User) => Child}} options */
export function userTable({group, empty, actions}) {
  /** @param {string} search @param {string} [after] @returns {Promise<import("../../ui/data-table.js").Page<User>>} */
  async function page(search, after) {
    const options = [...group ? ["--group", group] : [], ...after ? ["--after", after] : []];
    const {users, next} = await command("user", "list", `--search=${search}`, "--limit", String(after ? PAGE_USERS : FIRST_PAGE_USERS), ...options);
    return {rows: users, next: next ? () => page(search, next) : undefined};
  }
  /** @param {User} user */
  const name = user => identity(avatar(user.name), link(user.name, "user", {name: user.name}),
    (user.suspended || user.display_name || user.groups.length > 0) && [
      user.suspended && h("span", {class: "only-on-phone bad"}, `${t("Suspended")} `), [user.display_name, user.groups.join(", ")].filter(Boolean).join(" · "),
    ]);
  return dataTable({
    label: t("Users"), search: t("Search users"), empty, load: search => page(search),
    columns: [
      {label: t("Name"), cell: name, sort: user => user.name},
      {label: t("State"), width: "14rem", hideOn: "phone", cell: userBadges, sort: user => `${user.role ?? "none"} ${user.state}`},
      {label: t("Storage"), width: "min(12rem, 25vw)", cell: usage, sort: user => user.used_bytes ?? 0},
      {
        label: t("Last login"), width: "9rem", hideOn: "tablet", sort: user => user.last_login_ms ?? 0,
        cell: user => h("span", {class: "hint"}, user.last_login_ms ? relativeTime(user.last_login_ms) : t("Never")),
      },
      {label: t("Actions"), kind: "actions", cell: user => menu(t("Actions for {}", user.name), () => actions(user))},
    ],
  });
}

/** @param {{user: string, link: string | null, path: string, expires_ms: number, warning: string | null, email: string, mailed: boolean, mail_error: string | null}} invitation */
export function invitationResult(invitation) {
  const url = invitation.link ?? new URL(invitation.path, location.origin).href, end = date(invitation.expires_ms).slice(0, 16);
  return [
    copyField(t("Invitation link"), url),
    hint(invitation.mailed ? t("It was sent to {}. It works once, until {}.", invitation.email, end)
      : t("Send it to {} in private. It works once, until {}.", invitation.user, end)),
    invitation.mail_error && notice("warn", t("Sending the email failed: {}", invitation.mail_error)),
    invitation.warning ? notice("warn", nodeMessage(invitation.warning)) : localWarning(url),
  ];
}

/** @param {string | number | null} value */
export const quotaField = value =>
  field(t("Quota"), "quota", {required: false, value, placeholder: t("No limit")}, t("For all buckets and sites of the user together, such as 500MiB or 20GiB."));

/** @param {User} user */
export const quotaButton = ({name, quota_bytes}) => action(t("Set quota"), {
  icon: "gauge", title: t("Quota of {}", name), fields: () => quotaField(sizeArgument(quota_bytes)),
  args: ({quota}) => ["trousseau", "user", "quota", name, quota.replaceAll(" ", "") || "none"],
});

/** The actions other than `quotaButton`. @param {User} user @param {boolean} [isOnOwnPage] */
export function userActions({name, role, suspended, last_login_ms}, isOnOwnPage) {
  const isSelf = me().session && me().name === name;
  return [
    action(t("Set role"), {icon: "shield", title: t("Role of {}", name), fields: () => roleChoices(role), args: values => ["trousseau", "user", "role", name, values.role]}),
    action(t("Add to a group"), {icon: "users", fields: () => field(t("Group"), "group"), args: ({group}) => ["trousseau", "user", "group", "add", group, name]}),
    !suspended && action(last_login_ms ? t("New recovery link") : t("New invitation link"), {
      icon: "link", description: t("Anyone who has the link can set a new login for {}. It replaces earlier links.", name),
      args: () => ["trousseau", "user", "invite", name], result: invitationResult,
    }),
    suspended && action(t("Resume"), {
      icon: "play", title: t("Resume {}", name), description: t("The user can log in again, and their keys work again."), args: () => ["trousseau", "user", "resume", name],
    }),
    !suspended && !isSelf && action(t("Suspend"), {
      icon: "pause", danger: true, title: t("Suspend {}", name), args: () => ["trousseau", "user", "suspend", name],
      description: t("The user's sessions, keys and share links stop working at once. Their buckets stay, and their sites stay online."),
    }),
    !isSelf && action(t("Delete"), {
      icon: "trash", danger: true, confirm: name, title: t("Delete {}", name), args: () => ["trousseau", "user", "delete", name],
      description: t("This deletes the user's login, keys and sessions. Delete or transfer their buckets first."),
      after: isOnOwnPage ? () => navigate("users") : refresh,
    }),
  ];
}
