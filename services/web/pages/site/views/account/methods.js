// The user's password, passkeys and account at the provider. Each change needs a fresh login.

import {changeMethod, confirm, createPasskey, hasPasskeys, isConfirmed, passkeyProof, startTransfer, visitProvider} from "../../logins.js";
import {badge, button, card, emblem, field, form, hint, identity, notice, openAction, openDialog, relativeTime, row, stack, table, translator} from "../../ui.js";
import {newPassword, newPasswordFields, otherWays, separator, userField} from "./choices.js";

const t = await translator("account");

/** @typedef {{id: string, name: string, origin: string, created_ms: number, used_ms: number | null}} Passkey */
/** @typedef {{password: boolean, passkeys: Passkey[], provider: boolean}} Methods */

/** Runs `next` when the user has logged in again. @param {string} user @param {Methods} methods @param {string | null} provider @param {() => unknown} next */
export function whenConfirmed(user, methods, provider, next) {
  if (isConfirmed()) return next();
  const finish = async () => {
    dialog.close();
    await next();
  };
  const others = otherWays(
    methods.passkeys.some(({origin}) => origin === location.origin) && [t("Use a passkey"), "key", async () => confirm(await passkeyProof()).then(finish)],
    methods.provider && provider && [t("Log in at {}", provider), "shield", () => visitProvider("confirm")],
  );
  const dialog = openDialog(t("Confirm that it is you"), stack(
    methods.password && form(t("Confirm"), {
      fields: [userField(user), field(t("Current password"), "password", {type: "password", autocomplete: "current-password", autofocus: true})],
      run: ({password}) => confirm({method: "password", user, password}), finish,
    }),
    methods.password && others && separator(), others,
    !methods.password && !others && notice("warn", t("None of your ways to log in works at this address. Use the address of your passkey, or ask an operator for a link."))));
  return dialog;
}

/** For a user whose passkeys do not work at `url`. @param {string} user @param {Methods} methods @param {string | null} provider @param {string | null} url */
export function transferNotice(user, methods, provider, url) {
  const origins = methods.passkeys.map(({origin}) => origin);
  if (!url || url === location.origin || origins.length === 0 || origins.includes(url)) return null;
  return notice("info", t("The console is also at {}, where your passkeys do not work.", url),
    button(t("Create a passkey there"), () => whenConfirmed(user, methods, provider, () => startTransfer(user, url))));
}

/** @param {string} user @param {Methods} methods @param {string | null} provider */
export function methodsCard(user, methods, provider) {
  /** @param {string} label @param {import("../../ui/dialogs.js").ActionOptions} options @param {import("../../ui/buttons.js").Look} [look] */
  const change = (label, options, look) => button(label, () => whenConfirmed(user, methods, provider, () => openAction(label, options)), look);
  const endsOthers = t("Your other sessions will end.");
  // A linked account is no way to log in once the node has no provider.
  const hasSeveral = Number(methods.password) + Number(methods.provider && Boolean(provider)) + methods.passkeys.length > 1;
  /** @param {string} name @param {unknown} remove */
  const removal = (name, remove) => hasSeveral && change(t("Remove"),
    {title: t("Remove “{}”", name), danger: true, description: [t("You will no longer be able to log in this way."), " ", endsOthers], run: () => changeMethod({remove})},
    {kind: "danger"});
  const state = (/** @type {boolean} */ isSet) => isSet ? badge(t("Active"), "good") : badge(t("Not set"));

  const password = [
    identity(emblem("lock", "neutral"), t("Password")), state(methods.password),
    row(change(methods.password ? t("Change the password") : t("Set a password"),
      {description: endsOthers, fields: () => newPasswordFields(user), run: values => changeMethod({add: newPassword(values)})}),
    methods.password && removal(t("Password"), {method: "password"})),
  ];
  const passkeys = methods.passkeys.map(({id, name, origin, created_ms, used_ms}) => [
    identity(emblem("key", "neutral"), name || t("Passkey"), used_ms ? [t("Passkey, used "), relativeTime(used_ms)] : [t("Passkey, added "), relativeTime(created_ms)]),
    origin === location.origin ? state(true) : t("Only at {}", origin), row(removal(name || t("Passkey"), {method: "passkey", id})),
  ]);
  const linked = provider ? [[
    identity(emblem("shield", "neutral"), provider), state(methods.provider),
    row(methods.provider ? removal(provider, {method: "provider"})
      : button(t("Link your account"), () => whenConfirmed(user, methods, provider, () => visitProvider("link")))),
  ]] : [];
  const addPasskey = hasPasskeys() && change(t("Add a passkey"), {
    description: t("A passkey logs you in with your fingerprint, face or PIN. It works only here, so a fake site cannot steal it."),
    fields: () => field(t("Name"), "name", {required: false, maxlength: 40}, t("Optional, for example the name of this device.")),
    run: async ({name}) => changeMethod({add: await createPasskey(user, name, methods.passkeys.map(({id}) => id))}),
  }, {icon: "plus"});
  return card({title: t("How you log in"), description: t("With two ways, losing one does not lock you out."), actions: addPasskey, flush: true},
    table([t("Method"), t("Status"), t("Actions")], [password, ...passkeys, ...linked]),
    !hasPasskeys() && hint(t("Passkeys need a domain name, or localhost, in the address of the console.")));
}
