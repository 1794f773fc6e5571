// The share links of one user.

import {command} from "../../session.js";
import {action, card, emblem, emptyState, identity, relativeTime, table, translator} from "../../ui.js";
import {bucketLabel} from "../bucket/names.js";
import {baseName, parentOf} from "../files/listing.js";
import {lastUse} from "../keys/user-keys.js";

const t = await translator("links");

/** @typedef {{id: string, bucket: string, path: string, is_folder: boolean, created_ms: number, expires_ms: number | null, last_used_ms: number | null}} Link */

/** @param {string} user @param {boolean} [hasTitle] */
export async function linksCard(user, hasTitle = true) {
  /** @type {Link[]} */
  const links = await command("user", "link", "list", user);
  const rows = links.toReversed().map(link => {
    const name = link.path ? baseName(link.path) : bucketLabel(link.bucket);
    return [
      identity(emblem(link.is_folder ? "folder" : "file", "neutral"), name, `${bucketLabel(link.bucket)}/${parentOf(link.path)}`),
      relativeTime(link.created_ms), lastUse(link), link.expires_ms ? relativeTime(link.expires_ms) : t("Never"),
      action(t("Revoke"), {
        danger: true, title: t("Revoke the link to “{}”", name), description: t("The link stops working at once. The files stay."),
        args: () => ["trousseau", "user", "link", "revoke", user, link.id],
      }),
    ];
  });
  return card({title: hasTitle && t("Links"), flush: true}, table([t("Name"), t("Created"), t("Last use"), t("Expires"), t("Actions")], rows,
    emptyState("link", t("No links"), t("“Share link” in the menu of a file or a folder creates one."))));
}
