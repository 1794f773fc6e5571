// Links that let anyone download one file for a limited time.

import {pathOf, presign} from "../../s3.js";
import {command, hex, hmacKey, me} from "../../session.js";
import {action, copyField, dropdown, translator} from "../../ui.js";
import {localWarning, publicEndpoint} from "../keys/connect.js";
import {baseName} from "./listing.js";

const t = await translator("files");

const HOUR_S = 3600, LABEL_CHARACTERS_MAX = 20;

/**
 * A link that a session signs would end at the logout, so it gets a key of its own, whose secret is then discarded.
 * @param {string} bucket @param {string} key @param {string} seconds
 */
async function keyForLink(bucket, key, seconds) {
  const name = [...baseName(key).replace(/\p{C}/gu, "")].slice(0, LABEL_CHARACTERS_MAX).join("");
  const label = `${t("Link to {}", name)} (${hex(crypto.getRandomValues(new Uint8Array(2)).buffer)})`;
  const created = await command("user", "key", "create", me().name, label, "--bucket", bucket, "--read", "--for", `${Number(seconds) / HOUR_S}h`);
  return {accessKey: created.access_key, s3Key: await hmacKey(`AWS4${created.secret_key}`)};
}

/** @param {string} bucket @param {string} key @param {"primary"} [kind] */
export const shareButton = (bucket, key, kind) => action(t("Share link"), {
  icon: "link", kind, after() {},
  description: me().session ? t("Anyone with the link can read the file until the link expires. To revoke it earlier, delete its entry under Keys.")
    : t("Anyone with the link can read the file until the link expires or your key is deleted."),
  fields: () => dropdown(t("Expires after"), "seconds", [[168 * HOUR_S, t("One week")], [24 * HOUR_S, t("One day")], [HOUR_S, t("One hour")]]),
  args: ({seconds}) => ["aws", "s3", "presign", `s3://${bucket}/${key}`, "--expires-in", seconds],
  async run({seconds}) {
    pathOf(`${bucket}/${key}`); // fails before a key is created
    const signer = me().session ? await keyForLink(bucket, key, seconds) : undefined;
    return presign(`${bucket}/${key}`, Number(seconds), {}, {origin: publicEndpoint(), signer});
  },
  result: url => [copyField(t("Link"), url), localWarning(url)],
});
