// The settings of this node's node.toml.

import {command, me} from "../../session.js";
import {button, card, codeBlock, date, field, h, hint, nodeMessage, notice, stack, translator} from "../../ui.js";
import {watch} from "../../ui/watch.js";
import {allows, commandButton} from "../overview/model.js";
import {openChange, openInstead} from "./change.js";

const t = await translator("cluster");

/** @typedef {[key: string, label: string, example: string, permission?: string]} Setting The permission is that of `console.allow`. */
/** @typedef {{file: string, text: string, settings: Record<string, unknown>, notes: string[], confirm_within_ms: number | null, scope: string[]}} Configuration */

/** The common settings. @returns {[title: string, settings: (Setting | false)[]][]} */
const groups = () => [
  [t("Domains"), [
    ["https.domains", t("Domains with certificates"), "example.org"],
    ["https.acme_email", t("Contact for the certificate authority"), "admin@example.org"],
    ["web.domains", t("Domains for sites"), "sites.example.org"],
    ["s3.hosts", t("Host names of S3"), "s3.example.org"],
  ]],
  [t("Behind a proxy"), [
    ["console.url", t("Address of the console"), "https://console.example.org"],
    ["s3.url", t("Address of S3"), "https://s3.example.org"],
    ["web.url", t("Address of sites"), "https://*.example.org"],
    ["trusted_proxies", t("Trusted proxies"), "127.0.0.1", "host"],
  ]],
  [t("Network"), [
    me().appliance && ["network.addresses", t("Fixed addresses"), "192.168.1.30/24", "host"],
    me().appliance && ["network.gateways", t("Gateways"), "192.168.1.1", "host"],
    ["nameservers", t("Name servers"), "192.168.1.1", "destinations"],
    ["https.listen", t("Listener for HTTPS"), "[::]:443", "host"],
    ["cluster.mesh", t("Listener for other nodes"), "[::]:3901", "host"],
    ["cluster.repair_rate", t("Bandwidth for repairs"), "10Mbit"],
  ]],
];

/** @returns {Promise<Configuration>} `scope` has the option for the unconfirmed change. */
async function load() {
  const own = await command("config", "show");
  const shared = own.confirm_within_ms === null && await command("config", "show", "--cluster").catch(() => null);
  return {
    ...own, settings: {...own.cluster, ...own.settings},
    confirm_within_ms: (shared || own).confirm_within_ms, scope: shared ? ["--cluster"] : [],
  };
}

export default function () {
  return watch(3, load, ({file, text, settings, notes, scope, confirm_within_ms: leftMs}) => [
    h("div", {role: "status"}, leftMs !== null && h("div", {"data-key": text}, notice("warn",
      [h("strong", {}, t("A change is waiting for your confirmation.")), " ", t("The node undoes it at {}.", date(Date.now() + leftMs).slice(11))],
      commandButton(t("Undo"), ["config", "rollback", ...scope], {small: true}),
      commandButton(t("Keep the change"), ["config", "confirm", ...scope], {small: true, kind: "primary", description: t("Saves the change. Check first that everything works.")})))),
    groups().map(([title, list]) => card({title, flush: true}, list.map(setting => setting && settingRow(setting, settings[setting[0]])))),
    card({title: t("node.toml of {}", me().node), description: h("code", {}, file), actions: button(t("Change another setting"), openOther, {icon: "edit", small: true})},
      text.trim() ? codeBlock(text.trim()) : hint(t("The file is empty.")), notes.map(note => hint(nodeMessage(note)))),
  ]);
}

/** @param {Setting} setting @param {unknown} value */
function settingRow([key, label, example, permission], value) {
  const text = value === undefined ? "" : [value].flat().join(","), isLocked = permission && !allows(permission);
  const open = () => isLocked ? openInstead(label, `set '${key}=${example}'`, permission) : openChange(label, {
    fields: field(key, "value", {value: text, required: false, placeholder: example}, t("Commas separate the items of a list. Leave it empty for the default.")),
    words: values => wordsFor(key, values.value),
  });
  const change = button(isLocked ? t("How to") : t("Change"), open, {small: true, icon: isLocked ? "terminal" : undefined, kind: isLocked ? "quiet" : undefined});
  change.ariaLabel = `${change.textContent}: ${label}`;
  return h("div", {class: "setting"}, h("div", {}, label, h("small", {}, key)),
    text ? h("code", {}, text.replaceAll(",", ", ")) : h("span", {class: "hint"}, t("Not set")), change);
}

/** @param {string} key @param {string} value */
const wordsFor = (key, value) => value ? ["set", `${key}=${value}`] : ["unset", key];

const openOther = () => openChange(t("Change another setting"), {
  fields: stack(field(t("Key"), "key", {placeholder: "s3.region", pattern: "\\w[\\w.\\-]*"}),
    field(t("Value"), "value", {required: false}, t("Commas separate the items of a list. Leave it empty for the default."))),
  words: ({key, value}) => wordsFor(key, value),
});
