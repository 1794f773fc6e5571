// The preview of a file. Its content is loaded from the S3 origin, and cannot run scripts.

import {emptyState, h, linkButton, translator} from "../../ui.js";
import {kindOf} from "../files/thumbnail.js";

const t = await translator("files");

const TEXT_BYTES_MAX = 1 << 20;

/**
 * @param {string} key @param {string} type @param {number} bytes
 * @param {(query: import("../../s3.js").Query) => Promise<string>} urlOf Presigns a request for the file.
 */
export async function preview(key, type, bytes, urlOf) {
  const byName = kindOf(key), [kind] = /octet-stream|^$/.test(type) ? [byName] : type.split("/");
  const src = await urlOf({}), title = t("Preview");
  const inline = (/** @type {string} */ as) => urlOf({"response-content-type": as, "response-content-disposition": "inline"});
  const none = emptyState(byName, t("No preview for this file"), t("Download it to open it."));
  const onerror = (/** @type {{target: Element}} */ {target}) => target.replaceWith(none);
  if (kind === "image") return h("img", {src, alt: title, onerror});
  if (kind === "video" || kind === "audio") return h(kind, {src, controls: true, preload: "metadata", onerror});
  if (type === "application/pdf" || /\.pdf$/i.test(key)) {
    return emptyState("text", t("PDF document"), null, linkButton(t("Open in a new tab"), await inline("application/pdf"), {icon: "external"}));
  }
  const isText = /^text\/|[/+](json|xml|javascript)\b/.test(type) || byName === "code" || /\.(txt|md|csv|log)$/i.test(key);
  const charset = /;\s*charset="?([\w-]+)/i.exec(type)?.[1] ?? "utf-8";
  return isText && bytes <= TEXT_BYTES_MAX ? h("iframe", {sandbox: "", title, src: await inline(`text/plain; charset=${charset}`)}) : none;
}
