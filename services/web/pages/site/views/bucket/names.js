// The names of personal buckets: `LABEL--DIGITS`, with the first digits of the owner's permanent ID.
// The node lets no other user create them (metadata-state/src/names.rs).

import {me} from "../../session.js";
import {t} from "../../ui/translation.js";

const ID_DIGITS = 12, MY_FILES = "my-files";
const PERSONAL = new RegExp(`^(.+)--[0-9a-f]{${ID_DIGITS}}$`);
export const LABEL_CHARACTERS_MAX = 63 - "--".length - ID_DIGITS;

/** @param {string} label */
export const personalName = label => `${label}--${me().user?.id.slice(0, ID_DIGITS)}`;

export const myFiles = () => personalName(MY_FILES);

/** @param {string} bucket */
export const owns = bucket => Boolean(me().user?.buckets.includes(bucket));

/**
 * The name to show for a bucket. Another user's personal bucket appears with its owner or in full,
 * so it cannot pass for one's own.
 * @param {string} bucket @param {string | null} [owner]
 */
export function bucketLabel(bucket, owner) {
  const label = PERSONAL.exec(bucket)?.[1];
  if (!label) return bucket;
  if (owns(bucket)) return bucket === myFiles() ? t("My files") : bucket === personalName(label) && !owns(label) ? label : bucket;
  if (!owner || me().role || !me().session) return bucket;
  return label === MY_FILES ? t("Files of {}", owner) : `${label} (${owner})`;
}
