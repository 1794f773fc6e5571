// Creates links that let anyone read a file or a folder.

import {loginOptions} from "../../logins.js";
import {presign, s3} from "../../s3.js";
import {command, me} from "../../session.js";
import {action, copyField, dropdown, hint, translator} from "../../ui.js";
import {localWarning, publicEndpoint} from "../keys/connect.js";

const t = await translator("links");

const HOUR_S = 3600;

/** @import {ActionOptions} from "../../ui/dialogs.js" */

/** @returns {[hours: number, label: string][]} */
const shortTimes = () => [[1, t("One hour")], [24, t("One day")], [168, t("One week")]];

/** @param {string} resource @returns {ActionOptions} */
function shortLink(resource) {
  const words = (/** @type {string} */ hours) => ["user", "link", "create", me().name, resource, ...hours ? ["--for", `${hours}h`] : []];
  return {
    description: resource.endsWith("/") ? t("Anyone with the link can read all files in this folder, including those that are added later.")
      : t("Anyone with the link can read this file, including later changes."),
    fields: () => dropdown(t("Expires after"), "hours", [...shortTimes(), [720, t("One month")], [8760, t("One year")], ["", t("No limit")]], 168),
    args: ({hours}) => ["trousseau", words(hours)],
    async run({hours}) {
      try {
        return `${(await loginOptions()).public_url ?? location.origin}/s/${(await command(...words(hours))).token}`;
      } catch (error) {
        const canPresign = !resource.endsWith("/") && shortTimes().some(([time]) => time === Number(hours));
        if (Object(error).coded?.code !== "needs-upgrade" || !canPresign) throw error;
        return presignedUrl(resource, hours);
      }
    },
    result: url => [copyField(t("Link"), url), localWarning(url), hint(new URL(url).search
      ? t("Until all nodes are upgraded, a link also ends with your session.")
      : t("Copy it now: it is not shown again. You can revoke it under Links."))],
  };
}

/** @param {string} resource @param {string} hours */
async function presignedUrl(resource, hours) {
  // Browsers read text without a charset as Windows-1252.
  const type = (await s3("HEAD", resource)).header("content-type");
  const query = /^text\/(?!html)[^;]+$/.test(type) ? {"response-content-type": `${type}; charset=utf-8`} : {};
  return presign(resource, Number(hours) * HOUR_S, query, {origin: publicEndpoint()});
}

/** For a login with an access key, which has no account to keep links in. @param {string} resource @returns {ActionOptions} */
const presignedLink = resource => ({
  description: t("Anyone with the link can read the file until the link expires or your key is deleted."),
  fields: () => dropdown(t("Expires after"), "hours", shortTimes(), 168),
  args: ({hours}) => ["aws", "s3", "presign", `s3://${resource}`, "--expires-in", Number(hours) * HOUR_S],
  run: ({hours}) => presignedUrl(resource, hours),
  result: url => [copyField(t("Link"), url), localWarning(url)],
});

/** Only a user can share a folder. @param {string} bucket @param {string} key @param {"primary"} [kind] */
export const shareButton = (bucket, key, kind) => (me().session || !key.endsWith("/"))
  && action(t("Share link"), {icon: "link", kind, after() {}, ...(me().session ? shortLink : presignedLink)(`${bucket}/${key}`)});
