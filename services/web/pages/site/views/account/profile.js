// The user's display name and email address.

import {postConfirmed, postSigned} from "../../logins.js";
import {action, button, card, field, hint, notice, openAction, table, translator} from "../../ui.js";
import {whenConfirmed} from "./methods.js";

const t = await translator("account");

const askForAddress = () => openAction(t("Change the address"), {
  submit: t("Send the link"), description: t("The address changes when you open the link that is sent there."),
  fields: () => field(t("Email address"), "email", {type: "email", autocomplete: "email"}),
  run: ({email}) => postConfirmed("request-email", {email}),
  result: (_, {email}) => notice("info", t("A link was sent to {}. Open it within an hour.", email)),
});

/**
 * @param {import("../../session.js").User} user @param {import("./methods.js").Methods} methods
 * @param {string | null} provider @param {boolean} sendsMail
 */
export function profileCard(user, methods, provider, sendsMail) {
  const rename = action(t("Change the name"), {
    fields: () => field(t("Display name"), "display_name", {required: false, maxlength: 100, value: user.display_name, autocomplete: "name"}),
    run: ({display_name}) => postSigned("set-display-name", {display_name}),
  });
  const changeAddress = sendsMail ? button(t("Change the address"), () => whenConfirmed(user.name, methods, provider, askForAddress))
    : hint(t("An operator can change it."));
  return card({title: t("Profile"), description: t("Your applications get this name and this address."), flush: true},
    table([t("Field"), t("Value"), t("Actions")], [
      [t("Display name"), user.display_name ?? user.name, rename],
      [t("Email address"), user.email ?? hint(t("No address")), changeAddress],
    ]));
}
