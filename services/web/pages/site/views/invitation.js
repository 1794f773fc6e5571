// An invitation or a recovery link: the user chooses how to log in.

import {createPasskey, hasPasskeys, isDenied, loginOptions, post, startSession, visitProvider} from "../logins.js";
import {tabStorage} from "../session.js";
import {form, h, linkButton, navigate, notice, pageHeader, translator} from "../ui.js";
import {newPassword, newPasswordFields, otherWays, separator} from "./account/choices.js";

const t = await translator("login");

/** Sets the user's only login method, and logs in. @param {unknown} add */
export async function accept(add) {
  await startSession("invitation", {...tabStorage.get("invitation"), add});
  tabStorage.take("invitation");
}

/** @param {import("../ui/dom.js").Children} content */
const page = (...content) => h("div", {class: "login"}, content);

export default async function () {
  if (!isSecureContext) return page(pageHeader(t("Invitation")), notice("warn", t("Logging in requires HTTPS or localhost. Start the node with --https.")));
  const invitation = tabStorage.get("invitation"), {provider} = await loginOptions();
  const state = invitation && await post("invitation", invitation).catch(error => {
    if (!isDenied(error)) throw error;
    tabStorage.take("invitation");
  });
  if (!state) {
    return page(
      pageHeader(t("This link no longer works"), {description: t("It has expired, or has already been used. Ask an operator for a new one.")}),
      linkButton(t("Continue"), "#"));
  }
  const {user} = invitation, enter = () => navigate("");
  const others = otherWays(
    hasPasskeys() && [t("Create a passkey"), "key", async () => accept(await createPasskey(user)).then(enter)],
    provider && [t("Continue with {}", provider), "shield", () => visitProvider("invitation")],
  );
  return page(
    pageHeader(state.is_recovery ? t("Welcome back, {}", user) : t("Welcome, {}", user),
      {description: t("Your user name is {}. Choose how you will log in.", user)}),
    state.is_recovery && notice("info", t("This replaces your password, passkeys and linked account, and ends your sessions. Your files and access keys stay.")),
    form(t("Set the password"), {fields: newPasswordFields(user), run: values => accept(newPassword(values)), finish: enter}),
    others && [separator(), others]);
}
