// The login of a user, or with an access key.

import {hasPasskeys, loginOptions, passkeyProof, startSession, visitProvider} from "../logins.js";
import {logIn, takeLogoutReason} from "../session.js";
import {checkbox, errorMessage, field, fill, form, h, notice, pageHeader, refresh, stack, translator} from "../ui.js";
import {otherWays, separator} from "./account/choices.js";
import {recoveryButton} from "./account/recovery.js";

const t = await translator("login");

/** @param {Awaited<ReturnType<typeof loginOptions>>} options */
function asUser({provider, sends_mail}) {
  const others = otherWays(
    hasPasskeys() && [t("Log in with a passkey"), "key", async () => startSession("session", await passkeyProof()).then(refresh)],
    provider && [t("Continue with {}", provider), "shield", () => visitProvider("login")],
  );
  return [
    form(t("Log in"), {
      fields: [
        field(t("User name"), "user", {autocomplete: "username"}),
        field(t("Password"), "password", {type: "password", autocomplete: "current-password"}),
      ],
      run: ({user, password}) => startSession("session", {method: "password", user, password}),
      finish: refresh,
    }),
    others && [separator(), others],
    sends_mail ? recoveryButton() : h("small", {}, t("No account yet, or a forgotten password? Ask an operator for a link.")),
  ];
}

const withKey = () => [
  form(t("Log in"), {
    fields: [
      field(t("Access key"), "key", {autocomplete: "username"}),
      field(t("Secret key"), "secret", {type: "password", autocomplete: "current-password"}),
      checkbox(t("Stay logged in on this device"), "stay"),
    ],
    run: ({key, secret, stay}) => logIn(key, secret.trim(), {stay: Boolean(stay)}),
    finish: refresh,
  }),
  h("small", {}, t("The secret key never leaves this browser. Operators can get the first key with "), h("code", {}, "trousseau key first")),
];

function reasonNotice() {
  const {kind, message, coded} = takeLogoutReason() ?? {};
  if (kind === "ended") return notice("info", t("Your session has ended. Log in again to continue."));
  if (kind === "unconfirmed") return notice("warn", t("You are logged out of this browser, but the node could not end the session. End it on your account page."));
  return message && errorMessage(Object.assign(new Error(message), {coded}));
}

/** The login on the way to an application, which needs a user. @param {string} application */
export async function loginPage(application) {
  const options = await loginOptions();
  return h("div", {class: "login"}, pageHeader(t("Log in to {}", application)), reasonNotice(), stack(asUser(options)));
}

export default async function () {
  if (!isSecureContext) return [pageHeader(t("Log in")), notice("warn", t("Logging in requires HTTPS or localhost. Start the node with --https."))];
  const options = await loginOptions(), content = stack();
  /** @type {[string, () => import("../ui/dom.js").Child][]} */
  const ways = [[t("Account"), () => asUser(options)], [t("Access key"), withKey]];
  const buttons = ways.map(([label], index) => h("button", {type: "button", onclick: () => select(index)}, label));
  /** @param {number} selected */
  function select(selected) {
    buttons.forEach((element, index) => { element.ariaPressed = String(index === selected); });
    fill(content, ways[selected][1]());
    localStorage.setItem("login", String(selected));
  }
  select(localStorage.getItem("login") === "1" ? 1 : 0);
  return h("div", {class: "login"}, pageHeader(t("Log in")), reasonNotice(), h("div", {class: "segments"}, buttons), content);
}
