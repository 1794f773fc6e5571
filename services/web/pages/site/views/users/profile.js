// The display name and the email address of a user, as an administrator sets them.

import {action, field, translator} from "../../ui.js";

const t = await translator("users");

/** @import {User} from "../../session.js" */

/** @param {User} [user] */
export const profileFields = user => [
  field(t("Display name"), "display_name", {required: false, maxlength: 100, value: user?.display_name}),
  field(t("Email address"), "email", {required: false, type: "email", value: user?.email}, t("Check it: anyone who reads this mailbox can get the account.")),
];

/** The options of `user invite`, or of `user set` for an existing user. @param {import("../../ui/forms.js").Values} values @param {User} [user] */
export const profileOptions = ({display_name, email}, user) => [
  ...user || display_name ? [`--display-name=${display_name}`] : [], ...email === (user?.email ?? "") ? [] : [`--email=${email}`],
];

/** @param {User} user */
export const profileButton = user => action(t("Edit the profile"), {
  icon: "user", fields: () => profileFields(user), args: values => ["trousseau", "user", "set", user.name, profileOptions(values, user)],
});
