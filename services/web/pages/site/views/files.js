// @ts-nocheck
// One folder of a bucket: its files or its deleted files, and uploads.

import {action, announce, date, errorMessage, field, fill, h, link, refresh, size, t, table, tabs, viewUrl} from "../elements.js";
import {all, decodedText, s3, text} from "../s3.js";
import {may, mayManage} from "../session.js";
import {droppedFiles, upload} from "../upload.js";

const PAGE_SIZE = 200;

/** The title and tabs that all bucket views share. */
export function heading(bucket, path, current) {
  const folders = path.split("/"), name = folders.pop(), prefix = path.slice(0, path.length - name.length);
  const prefixUpTo = index => `${folders.slice(0, index + 1).join("/")}/`;
  return [
    h("h1", {}, link(bucket, "files", {bucket}),
      folders.map((folder, index) => [" / ", link(folder || "/", "files", {bucket, prefix: prefixUpTo(index)})]), name && ` / ${name}`),
    tabs(bucket, [
      [t("Files"), viewUrl("files", {bucket, prefix}), current === "files"],
      may(bucket, "read") && [t("Deleted"), viewUrl("files", {bucket, prefix, deleted: 1}), current === "deleted"],
      mayManage(bucket) && [t("Settings"), viewUrl("settings", {bucket}), current === "settings"],
    ].filter(Boolean)),
  ];
}

export default async function (parameters) {
  const {bucket, prefix = "", deleted} = parameters;
  return [
    heading(bucket, prefix, deleted ? "deleted" : "files"),
    !deleted && may(bucket, "write") && uploads(bucket, prefix),
    may(bucket, "read") && h("section", {class: "card"}, await listing(parameters).catch(errorMessage)),
  ];
}

async function listing({after, ...params}) {
  const {bucket, prefix = "", deleted} = params;
  const kind = deleted ? {versions: "", "key-marker": after} : {"list-type": 2, "continuation-token": after};
  const {xml} = await s3("GET", bucket, {...kind, prefix, delimiter: "/", "encoding-type": "url", "max-keys": PAGE_SIZE});
  const folders = all(xml, "CommonPrefixes").map(entry => decodedText(entry, "Prefix"))
    .map(folder => [link(folder.slice(prefix.length), "files", {...params, prefix: folder}), "", ""]);
  const entries = deleted ? all(xml, "DeleteMarker").filter(entry => text(entry, "IsLatest") === "true") : all(xml, "Contents");
  const files = entries.map(entry => {
    const key = decodedText(entry, "Key");
    return [
      link(key.slice(prefix.length) || "/", "object", {bucket, key}), date(text(entry, "LastModified")),
      deleted ? may(bucket, "write") && undelete(bucket, key, text(entry, "VersionId")) : size(text(entry, "Size")),
    ];
  });
  const next = deleted ? decodedText(xml, "NextKeyMarker") : text(xml, "NextContinuationToken");
  return [
    deleted && h("p", {}, t("Deleted files can be restored only if versioning is enabled.")),
    table([t("Name"), t("Time"), deleted ? t("Actions") : t("Size")], [...folders, ...files]),
    next && link(t("Next page"), "files", {...params, after: next}),
  ];
}

/** Removes a delete marker. */
const undelete = (bucket, key, versionId) => action(t("Undelete"), {
  args: () => ["aws", "s3api", "delete-object", "--bucket", bucket, "--key", key, "--version-id", versionId],
  async run() {
    // An upload may have replaced the `null` version in the meantime, and must not be deleted.
    const {xml} = await s3("GET", bucket, {versions: "", prefix: key, "max-keys": 1, "encoding-type": "url"});
    if (text(xml, "DeleteMarker VersionId") === versionId) await s3("DELETE", `${bucket}/${key}`, {versionId});
  },
});

function uploads(bucket, prefix) {
  const states = h("div", {});
  async function send(files) {
    const state = states.appendChild(h("div", {})), confirmLeave = event => event.preventDefault();
    addEventListener("beforeunload", confirmLeave);
    try {
      for (const [index, [name, file]] of files.entries()) {
        const bar = h("progress", {max: file.size || 1, value: 0, "aria-label": name});
        fill(state, `${name} (${index + 1}/${files.length})`, bar);
        await upload(bucket, prefix + name, file, bytes => { bar.value = bytes; });
      }
      state.remove();
      announce(t("Uploaded: {}", files.length));
      if (states.isConnected && !states.querySelector("progress")) refresh();
    } catch (error) {
      state.querySelector("progress").replaceWith(errorMessage(error), t("Select the files again to retry. Large uploads resume where they stopped."));
      if (!state.isConnected) document.querySelector("main").prepend(state);
    }
    removeEventListener("beforeunload", confirmLeave);
  }
  const onchange = ({target}) => {
    send([...target.files].map(file => [file.name, file]));
    target.value = "";
  };
  return h("section", {class: "drop", ondrop: async event => send(await droppedFiles(event.dataTransfer))},
    field(t("Drop files or folders here, or select files. Existing files with the same name are overwritten."), "files",
      {type: "file", multiple: true, required: false, onchange}),
    h("small", {}, h("code", {}, `aws s3 cp FILE s3://${bucket}/${prefix}`)), states);
}
