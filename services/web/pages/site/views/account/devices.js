// The passwords with which mail programs log in to applications.

import {postConfirmed, postSigned} from "../../logins.js";
import {action, button, card, copyField, emblem, emptyState, field, identity, notice, openAction, relativeTime, table, translator} from "../../ui.js";
import {whenConfirmed} from "./methods.js";

const t = await translator("account");

/** @typedef {{device_passwords?: {name: string, created_ms: number}[], login_name?: string | null}} Devices */

const openCreation = () => openAction(t("New device password"), {
  submit: t("Create"),
  fields: () => field(t("Device"), "name", {maxlength: 40}, t("For example “Phone”.")),
  run: ({name}) => postConfirmed("add-device-password", {name}),
  result: ({login_name, password}) => [
    notice("warn", t("Enter this password on the device now. It is shown only once.")),
    copyField(t("User name"), login_name), copyField(t("Password"), password),
  ],
});

/** Nothing if the user has no use for them. @param {string} user @param {import("./methods.js").Methods & Devices} methods @param {string | null} provider */
export function devicesCard(user, methods, provider) {
  if (!methods.device_passwords) return null;
  const rows = methods.device_passwords.map(({name, created_ms}) => [
    identity(emblem("lock", "neutral"), name), relativeTime(created_ms),
    action(t("Remove"), {
      title: t("Remove “{}”", name), danger: true, description: t("This device will no longer be able to log in."),
      run: () => postSigned("remove-device-password", {name}),
    }),
  ]);
  const create = methods.login_name && button(t("New device password"), () => whenConfirmed(user, methods, provider, openCreation), {icon: "plus"});
  return card({title: t("Device passwords"), description: t("For programs that ask for a password, such as mail. Your own password does not work there."), actions: create, flush: true},
    table([t("Device"), t("Added"), t("Actions")], rows,
      emptyState("lock", t("No device passwords yet"), t("Create one for each device, so that you can delete it if the device is lost."))));
}
