// The return from the OpenID Connect provider: completes what `visitProvider` has started.

import {changeMethod, confirm, startSession} from "../logins.js";
import {tabStorage} from "../session.js";
import {errorMessage, h, linkButton, pageHeader, toast, translator, viewUrl} from "../ui.js";
import {accept} from "./invitation.js";

const t = await translator("login");

/** @param {{purpose: import("../logins.js").Purpose, ticket: string, state: string} | undefined} flow @param {Record<string, string> | undefined} reply */
async function finish(flow, reply) {
  // Anybody can send a link to this page, so its text is shown only if the state matches.
  if (!flow || reply?.state !== flow.state) throw new Error(t("This login was not started in this tab."));
  if (!reply.code) throw new Error(reply.error_description ?? reply.error);
  const proof = {method: "provider", ticket: flow.ticket, state: reply.state, code: reply.code};
  await {
    login: () => startSession("session", proof),
    invitation: () => accept(proof),
    confirm: () => confirm(proof).then(() => toast(t("Confirmed. You can now change how you log in."))),
    link: () => changeMethod({add: proof}),
  }[flow.purpose]();
}

export default async function () {
  const flow = tabStorage.take("flow"), back = viewUrl(undefined, flow?.back);
  try {
    await finish(flow, tabStorage.take("callback"));
  } catch (error) {
    return h("div", {class: "login"}, pageHeader(t("The login has failed")), errorMessage(error), linkButton(t("Continue"), back));
  }
  location.replace(flow.purpose === "invitation" ? "#" : back);
  return pageHeader(t("Log in"));
}
