// The login with an access key.

import {logIn} from "../session.js";
import {field, form, h, notice, pageHeader, refresh, translator} from "../ui.js";

const t = await translator("login");

export default function () {
  if (!isSecureContext) return [pageHeader(t("Log in")), notice("warn", t("Logging in requires HTTPS or localhost. Start the node with --https."))];
  return [
    pageHeader(t("Log in")),
    form(t("Log in"), {
      fields: [
        field(t("Access key"), "key", {autocomplete: "username"}),
        field(t("Secret key"), "secret", {type: "password", autocomplete: "current-password"}),
      ],
      run: ({key, secret}) => logIn(key, secret.trim()),
      finish: refresh,
    }),
    h("small", {}, t("The secret key never leaves this tab. Operators can get the first key with "), h("code", {}, "trousseau first-key")),
  ];
}
