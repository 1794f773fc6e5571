// The card that restricts a site to the members of groups.

import {s3} from "../../s3.js";
import {command} from "../../session.js";
import {action, card, checkbox, field, h, hint, translator} from "../../ui.js";

const t = await translator("sites");

const QUERY = {"site-password": "login"};

/** @param {import("../bucket/header.js").BucketInfo} info */
export async function loginCard({name, site_login: login, site_password}) {
  /** @type {{name: string}[]} */
  const listed = await command("user", "group", "list").catch(() => []); // An access key may not list groups.
  const offered = [...new Set([...login?.groups ?? [], ...listed.map(group => group.name)])];
  if (!login && offered.length === 0) return null;
  /** @param {Record<string, string>} values */
  const chosen = values => ({groups: offered.filter(group => values[`group:${group}`]), exempt: values.exempt.split(/[\s,]+/).filter(Boolean)});
  const edit = action(login ? t("Change groups") : t("Require login"), {
    description: site_password ? t("The login replaces the password.") : t("The login also covers previews and functions."),
    fields: () => [
      h("fieldset", {}, h("legend", {}, t("Groups")), offered.map(group => checkbox(group, `group:${group}`, {checked: login?.groups.includes(group)}))),
      field(t("Paths without login"), "exempt", {required: false, value: login?.exempt.join(" ") ?? "", placeholder: "/public /feed.xml"}),
    ],
    args(values) {
      const {groups, exempt} = chosen(values);
      return ["trousseau", "site", "login", name, groups.map(group => ["--group", group]), exempt.map(path => ["--exempt", path])];
    },
    run(values) {
      if (chosen(values).groups.length === 0) throw new Error(t("Choose at least one group."));
      return s3("PUT", name, QUERY, JSON.stringify(chosen(values)));
    },
  });
  const remove = login && action(t("Remove login"), {
    danger: true, description: t("Anyone on the internet will be able to see the site."),
    args: () => ["trousseau", "site", "login", name, "--off"], run: () => s3("DELETE", name, QUERY),
  });
  return card({
    title: t("Members only"), icon: "users", actions: [remove, offered.length > 0 && edit],
    description: !login ? t("Admit only the members of chosen groups.")
      : login.groups.length > 0 ? t("Visitors must log in as a member of: {}.", login.groups.join(", ")) : t("Nobody can log in, because the groups were deleted."),
  }, login && login.exempt.length > 0 && hint(t("Open to everybody: {}", login.exempt.join(", "))));
}
