// Logs the user in to an application or a site, and returns there (docs/internals/identity.md).

import {post, postSigned} from "../logins.js";
import {me, session} from "../session.js";
import {h, linkButton, notice, pageHeader, translator} from "../ui.js";
import {loginPage} from "./login.js";

const t = await translator("login");

/** Anybody can send a link to this page, so the URL only selects a text. @param {string} error @param {string} [name] */
function explanation(error, name) {
  if (name) return t("The account {} has no access to {}. Ask an operator, or log in with another account.", me().name, name);
  if (error === "client") return t("This application may not use this login. An operator can allow it with --login.");
  if (error === "redirect") return t("The application has sent an unknown redirect URI. An operator finds it with “trousseau logs _identity”.");
  return t("This login has expired. Open the application again.");
}

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({request, error}) {
  /** @type {{location?: string, error: string, name?: string}} */
  const reply = request ? await (session.me?.session ? postSigned : post)("approve", request) : {error};
  if (reply.location) {
    location.replace(reply.location);
    return pageHeader(t("Log in"));
  }
  if (reply.name && reply.error === "login_required") return loginPage(reply.name);
  return h("div", {class: "login"},
    pageHeader(t("The login has failed")), notice("warn", explanation(reply.error, reply.name)), linkButton(t("Continue"), "#"));
}
