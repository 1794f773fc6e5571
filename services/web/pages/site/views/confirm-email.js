// The link that confirms a new email address. Its token is of no use without the user's session.

import {postSigned} from "../logins.js";
import {me} from "../session.js";
import {form, h, navigate, pageHeader, translator} from "../ui.js";

const t = await translator("account");

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default function ({email = "", token = ""}) {
  return h("div", {class: "login"},
    pageHeader(t("Email address"), {description: t("Use {} for the account {}?", email, me().name)}),
    form(t("Confirm"), {run: () => postSigned("confirm-email", {email, token}), finish: () => navigate("account")}));
}
