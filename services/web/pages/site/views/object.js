// @ts-nocheck
// One object: its preview, links to it, its versions, and who can read it.

import {action, copyField, date, dropdown, errorMessage, h, nodeMessage, row, section, size, t, table} from "../elements.js";
import {all, decodedText, endpoint, pathOf, presign, s3, text} from "../s3.js";
import {command, may, mayManage, session} from "../session.js";
import {heading} from "./files.js";

const HOUR_S = 3600, TEXT_BYTES_MAX = 1 << 20;

export default async function ({bucket, key}) {
  return [
    heading(bucket, key),
    h("section", {class: "card"}, await current(bucket, `${bucket}/${key}`).catch(errorMessage)),
    mayManage(bucket) && section(t("Who can read this?"), await readers(`${bucket}/${key}`).catch(errorMessage)),
    section(t("Versions"), await versions(bucket, key).catch(errorMessage)),
  ];
}

const download = async (resource, versionId) => h("a", {
  href: await presign(resource, HOUR_S, {versionId, "response-content-disposition": "attachment"}), target: "_blank",
}, t("Download"));

async function current(bucket, resource) {
  const {header} = await s3("HEAD", resource), type = header("content-type") ?? "", bytes = Number(header("content-length"));
  const origin = session.me.public_s3 ?? endpoint;
  const expiries = [[168 * HOUR_S, t("Week")], [24 * HOUR_S, t("Day")], [HOUR_S, t("Hour")]];
  return [
    row(
      await download(resource),
      action(t("Share link"), {
        description: t("Anyone with the link can read the file until the link expires or your key is deleted."),
        fields: () => dropdown(t("Expires after one"), "seconds", expiries),
        args: ({seconds}) => ["aws", "s3", "presign", `s3://${resource}`, "--expires-in", seconds],
        run: ({seconds}) => presign(resource, seconds, {}, origin),
        result: url => [
          copyField(t("Link"), url),
          /\/\/(127\.|localhost)/.test(origin) && h("p", {class: "warn"}, t("This address works on this computer only.")),
        ],
      }),
      may(bucket, "write") && action(t("Delete"), {
        description: t("Deleted files can be restored only if versioning is enabled."),
        args: () => ["aws", "s3", "rm", `s3://${resource}`],
        run: () => s3("DELETE", resource).then(() => document.querySelector("main nav a").click()),
      })),
    h("p", {}, h("small", {}, `${size(bytes)} · ${type} · ${date(header("last-modified"))}`)),
    await preview(resource, type, bytes),
  ];
}

/** The content is loaded from the S3 origin, and cannot run scripts. */
async function preview(resource, type, bytes) {
  const [kind] = type.split("/"), src = await presign(resource, HOUR_S), title = t("Preview");
  if (kind === "image") return h("img", {src, alt: title});
  if (kind === "video" || kind === "audio") return h(kind, {src, controls: true, preload: "metadata"});
  const asText = {"response-content-type": "text/plain; charset=utf-8", "response-content-disposition": "inline"};
  return /^text\/|[/+](json|xml)\b/.test(type) && bytes <= TEXT_BYTES_MAX
    && h("iframe", {sandbox: "", title, src: await presign(resource, HOUR_S, asText)});
}

async function readers(resource) {
  const labels = {yes: t("yes"), no: t("no"), sometimes: t("sometimes")};
  const rows = (await command("explain", resource))
    .map(entry => [entry.access_key ? entry.who : h("em", {}, t("everyone")), labels[entry.can_read], nodeMessage(entry.because)]);
  return [table([t("User"), t("Can read"), t("Rule")], rows), h("small", {}, t("A share link has the permissions of the key that created it."))];
}

async function versions(bucket, key) {
  const resource = `${bucket}/${key}`, {xml} = await s3("GET", bucket, {versions: "", prefix: key, "encoding-type": "url"});
  const cells = async entry => {
    const id = text(entry, "VersionId"), time = date(text(entry, "LastModified")), source = `${pathOf(resource)}?versionId=${id}`;
    if (entry.localName === "DeleteMarker") return [time, t("Deleted"), ""];
    const restore = text(entry, "IsLatest") !== "true" && may(bucket, "write") && action(t("Restore"), {
      description: t("The current version will be lost unless versioning is enabled."),
      args: () => ["aws", "s3api", "copy-object", "--bucket", bucket, "--key", key, "--copy-source", `${resource}?versionId=${id}`],
      run: () => s3("PUT", resource, {}, undefined, {"x-amz-copy-source": source}),
    });
    return [time, size(text(entry, "Size")), row(await download(resource, id), restore)];
  };
  const entries = all(xml, "Version, DeleteMarker").filter(entry => decodedText(entry, "Key") === key);
  return table([t("Time"), t("Size"), t("Actions")], await Promise.all(entries.map(cells)));
}
