// Requests a recovery link by email.

import {post} from "../../logins.js";
import {action, field, notice, translator} from "../../ui.js";

const t = await translator("login");

export const recoveryButton = () => action(t("Forgot your password?"), {
  submit: t("Send a link"),
  fields: () => field(t("User name or email address"), "user", {autocomplete: "username", maxlength: 254}),
  run: ({user}) => post("recover", {user}),
  result: () => notice("info", t("If this account can be recovered by email, a link is on its way. It works for an hour. If none arrives, ask an operator.")),
});
