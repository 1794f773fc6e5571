// The parts that the login, the invitation and the account page share.

import {button, errorMessage, field, fill, h, stylesheet, translator} from "../../ui.js";

const t = await translator("login");
await stylesheet("login");

/** @typedef {[label: string, icon: import("../../ui/icons.js").IconName, run: () => Promise<unknown>]} Choice */

/** Buttons for the ways other than a password. An error stays below them. @param {(Choice | false | null | "")[]} choices */
export function otherWays(...choices) {
  const error = h("div", {}), offered = choices.filter(choice => Array.isArray(choice));
  let isBusy = false;
  const start = async (/** @type {Choice[2]} */ run) => {
    if (isBusy) return;
    isBusy = true;
    fill(error);
    await run().catch(failure => fill(error, errorMessage(failure)));
    isBusy = false;
  };
  return offered.length > 0 && h("div", {class: "other-ways"}, offered.map(([label, icon, run]) => button(label, () => start(run), {icon})), error);
}

export const separator = () => h("p", {class: "separator"}, t("or"));

/** Tells a password manager whose password a form has. @param {string} user */
export const userField = user => h("input", {name: "user", value: user, autocomplete: "username", hidden: true});

/** @param {string} user */
export const newPasswordFields = user => [
  userField(user),
  field(t("New password"), "password", {type: "password", autocomplete: "new-password", minlength: 10},
    t("At least 10 characters. A few unrelated words are easy to remember, and hard to guess.")),
  field(t("Repeat the password"), "repeated", {type: "password", autocomplete: "new-password"}),
];

/** The login method from the values of `newPasswordFields`. @param {Record<string, string>} values */
export function newPassword({password, repeated}) {
  if (password !== repeated) throw new Error(t("The two passwords differ."));
  return {method: "password", password};
}
