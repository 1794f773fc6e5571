// Creates a passkey for a user who comes from their account page at another address of the console.

import {createPasskey, startSession} from "../logins.js";
import {tabStorage} from "../session.js";
import {h, linkButton, navigate, pageHeader, translator} from "../ui.js";
import {otherWays} from "./account/choices.js";

const t = await translator("login");

export default function () {
  const transfer = tabStorage.get("transfer");
  if (!transfer) return h("div", {class: "login"}, pageHeader(t("This link no longer works")), linkButton(t("Continue"), "#"));
  const create = async () => {
    const {registration} = await createPasskey(transfer.user);
    await startSession("finish-transfer", {...transfer, registration});
    tabStorage.take("transfer");
    navigate("");
  };
  return h("div", {class: "login"},
    pageHeader(t("A passkey for this address"), {description: t("Your other ways to log in keep working.")}),
    otherWays([t("Create a passkey"), "key", create]));
}
