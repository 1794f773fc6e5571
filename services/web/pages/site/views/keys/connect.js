// What an application needs to connect: the endpoint, a key, and ready configurations.

import {endpoint} from "../../s3.js";
import {me} from "../../session.js";
import {badge, card, codeBlock, copyField, fill, h, hint, notice, shellCommand, stylesheet, translator} from "../../ui.js";

const t = await translator("keys");
await stylesheet("buckets");

/** @typedef {{access_key: string, secret_key: string}} NewKey */

/** The address of S3 for other people and programs. */
export const publicEndpoint = () => me().s3_url ?? endpoint;

/** A warning if `url` works only on this computer. @param {string} url */
export const localWarning = url => /^(127\.[\d.]+|\[::1]|(.*\.)?localhost)$/.test(new URL(url).hostname) && notice("warn", t("This address works on this computer only."));

/** The options of a `choices` field with flags for rights. @returns {[string, string, string][]} */
export const rightChoices = () => [
  ["--read", t("Read"), t("List and download files.")],
  ["--read --write", t("Read and write"), t("Also upload, replace and delete files, and publish the site.")],
  ["--read --write --owner", t("Manage"), t("Also change the settings, share the bucket, and delete it.")],
];

/** @param {import("../../session.js").Rights} rights */
export function rightsBadge({read, write, owner}) {
  if (owner) return badge(t("Manage"), "info");
  return badge(read && write ? t("Read and write") : write ? t("Write only") : t("Read"));
}

/** Buttons that switch between the configurations of common clients. @param {NewKey} key @param {string} bucket */
function configurations({access_key, secret_key}, bucket) {
  const url = publicEndpoint(), {region} = me();
  // The bucket's name can come from a link that somebody has sent.
  const quoted = (/** @type {string} */ word) => shellCommand([word]), address = quoted(`s3://${bucket}`);
  const clients = [
    ["rclone", t("Add this to the file that “rclone config file” names."), `rclone lsf ${quoted(`trousseau:${bucket}`)}`,
      `[trousseau]\ntype = s3\nprovider = Other\nendpoint = ${url}\nregion = ${region}\naccess_key_id = ${access_key}\nsecret_access_key = ${secret_key}\nno_check_bucket = true`],
    ["aws-cli", t("Add this to ~/.aws/config."), `aws --profile trousseau s3 ls ${address}`,
      `[profile trousseau]\nendpoint_url = ${url}\nregion = ${region}\naws_access_key_id = ${access_key}\naws_secret_access_key = ${secret_key}`],
    [t("Environment"), t("Most programs that use an AWS SDK read these variables."), `aws s3 ls ${address}`,
      `export AWS_ENDPOINT_URL=${quoted(url)}\nexport AWS_DEFAULT_REGION=${quoted(region)}\nexport AWS_ACCESS_KEY_ID=${access_key}\nexport AWS_SECRET_ACCESS_KEY=${secret_key}`],
  ];
  const content = h("div", {class: "configuration"}), buttons = clients.map(([name], index) => h("button", {type: "button", onclick: () => show(index)}, name));
  /** @param {number} chosen */
  function show(chosen) {
    const [, place, test, text] = clients[chosen];
    for (const [index, element] of buttons.entries()) element.ariaPressed = String(index === chosen);
    fill(content, hint(place), codeBlock(text), hint(t("Then try"), " ", h("code", {}, test)));
  }
  show(0);
  return [h("div", {class: "segments", role: "group", "aria-label": t("Client")}, buttons), content];
}

/** @param {string} bucket */
const addressFields = bucket => h("div", {class: "field-pair"},
  copyField(t("Endpoint"), publicEndpoint()), copyField(t("Region"), me().region), bucket && copyField(t("Bucket"), bucket));

/** What a dialog shows after it has created a key. @param {NewKey} key @param {string} [bucket] */
export const newKeyResult = (key, bucket = "") => [
  notice("warn", t("The secret key will not be shown again.")),
  h("div", {class: "field-pair"}, copyField(t("Access key"), key.access_key), copyField(t("Secret key"), key.secret_key)),
  addressFields(bucket), configurations(key, bucket),
];

/** @param {string} [bucket] */
export const connectionCard = (bucket = "") => card(
  {title: t("Connect an application"), icon: "link", description: t("Any S3 client works, with path-style addresses. A new key comes with its configuration filled in.")},
  addressFields(bucket), localWarning(publicEndpoint()), configurations({access_key: "ACCESS_KEY", secret_key: "SECRET_KEY"}, bucket));
