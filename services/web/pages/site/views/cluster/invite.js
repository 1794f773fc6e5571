// Invites a node, and waits until it has joined.

import {command, me} from "../../session.js";
import {codeBlock, copyField, date, deferred, dropdown, field, h, hint, linkButton, notice, openAction, openDialog, stack, translator, viewUrl} from "../../ui.js";
import {watch} from "../../ui/watch.js";

const t = await translator("cluster");

/** @typedef {{token: string, command: string, expires_ms: number, addresses: string[]}} Invitation */

export const invitationFields = () => [
  field(t("Name of the home"), "zone", {pattern: "[a-z0-9][a-z0-9\\-]{0,62}", placeholder: "nantes"},
    t("Lowercase letters, digits and hyphens. Nodes in the same place get the same name.")),
  field(t("Public address of this node (optional)"), "address", {required: false, placeholder: "203.0.113.7:3901"},
    t("Needed if you have forwarded a port on your router by hand.")),
];

/** What the owner of the new node does. @param {Invitation} invitation @param {string} zone */
export const instructions = ({token, command: line, expires_ms, addresses}, zone) => [
  copyField(t("Run this on the new computer"), line.replace(/ZONE$/, zone)),
  h("details", {}, h("summary", {}, t("For an appliance, put this into node.toml instead")), stack(codeBlock(`zone = "${zone}"\n\n[cluster]\njoin = "${token}"`))),
  hint(t("The new node must be able to connect to {}. A private address works only within your network.", addresses.join(", "))),
  hint(t("The invitation admits one node, until {}. Send it privately: that node will have access to your data.", date(expires_ms).slice(0, 16))),
];

export async function openInvitation() {
  /** @returns {Promise<{name: string, key: string, mesh: string}[]>} */
  const members = () => command("members");
  const before = await members(), known = new Set(before.map(({key}) => key));
  if (before.some(({name, mesh}) => name === me().node && !mesh)) {
    openDialog(t("Invite a home"), notice("warn",
      t("This node does not accept connections from other nodes yet. Restart it with {}, or set “Listener for other nodes” under Cluster, Configuration.", "--mesh [::]:3901")));
    return;
  }
  const arrival = () => watch(2, members, all => {
    const joined = all.find(({key}) => !known.has(key));
    if (!joined) return h("p", {class: "waiting"}, t("Waiting for the new node. You can close this window."));
    return notice("good", t("{} has joined. It stores nothing until you add it to the layout.", joined.name),
      !location.hash.includes("view=cluster") && linkButton(t("Review the layout"), viewUrl("cluster"), {small: true}));
  });
  openAction(t("Create the invitation"), {
    title: t("Invite a home"), description: t("A computer in another place keeps a copy of your data, and takes over if a home fails."),
    fields: () => [invitationFields(), dropdown(t("Valid for"), "time", [["2h", t("2 hours")], ["24h", t("1 day")], ["7d", t("1 week")]], "24h")],
    args: ({time, address}) => ["trousseau", "node", "invite", "--for", time, address && ["--address", address]],
    result: (invitation, {zone}) => [instructions(invitation, zone), deferred(arrival())], after() {},
  });
}
