// One folder of a bucket: its files or its deleted files, and uploads.

import {action, address, announce, date, field, fill, h, link, problem, refresh, size, t, table, tabs} from "../elements.js";
import {all, decoded, s3, text} from "../s3.js";
import {manages, may} from "../session.js";
import {dropped, upload} from "../upload.js";

const PAGE = 200;

/** The title and the tabs of all views of a bucket. */
export function heading(bucket, path, current) {
  const folders = path.split("/"), name = folders.pop(), prefix = path.slice(0, path.length - name.length);
  const upTo = at => `${folders.slice(0, at + 1).join("/")}/`;
  return [
    h("h1", {}, link(bucket, "files", {bucket}),
      folders.map((folder, at) => [" / ", link(folder || "/", "files", {bucket, prefix: upTo(at)})]), name && ` / ${name}`),
    tabs(bucket, [
      [t("Files"), address("files", {bucket, prefix}), current === "files"],
      may(bucket, "read") && [t("Deleted"), address("files", {bucket, prefix, deleted: 1}), current === "deleted"],
      manages(bucket) && [t("Settings"), address("settings", {bucket}), current === "settings"],
    ].filter(Boolean)),
  ];
}

export default async function (parameters) {
  const {bucket, prefix = "", deleted} = parameters;
  return [
    heading(bucket, prefix, deleted ? "deleted" : "files"),
    !deleted && may(bucket, "write") && uploads(bucket, prefix),
    may(bucket, "read") && h("section", {}, await listing(parameters).catch(problem)),
  ];
}

async function listing({after, ...place}) {
  const {bucket, prefix = "", deleted} = place;
  const kind = deleted ? {versions: "", "key-marker": after} : {"list-type": 2, "continuation-token": after};
  const {xml} = await s3("GET", bucket, {...kind, prefix, delimiter: "/", "encoding-type": "url", "max-keys": PAGE});
  const folders = all(xml, "CommonPrefixes").map(one => decoded(one, "Prefix"))
    .map(folder => [link(folder.slice(prefix.length), "files", {...place, prefix: folder}), "", ""]);
  const entries = deleted ? all(xml, "DeleteMarker").filter(one => text(one, "IsLatest") === "true") : all(xml, "Contents");
  const files = entries.map(one => {
    const key = decoded(one, "Key");
    return [
      link(key.slice(prefix.length) || "/", "object", {bucket, key}), date(text(one, "LastModified")),
      deleted ? may(bucket, "write") && undelete(bucket, key, text(one, "VersionId")) : size(text(one, "Size")),
    ];
  });
  const next = deleted ? decoded(xml, "NextKeyMarker") : text(xml, "NextContinuationToken");
  return [
    deleted && h("p", {}, t("A bucket keeps deleted files only while it keeps versions.")),
    table([t("Name"), t("Time"), deleted ? t("Actions") : t("Size")], [...folders, ...files]),
    next && link(t("Next page"), "files", {...place, after: next}),
  ];
}

/** Removes a delete marker. */
const undelete = (bucket, key, versionId) => action(t("Undelete"), {
  words: () => ["aws", "s3api", "delete-object", "--bucket", bucket, "--key", key, "--version-id", versionId],
  async run() {
    // The version `null` may have become a file in the meantime, which must not be deleted.
    const {xml} = await s3("GET", bucket, {versions: "", prefix: key, "max-keys": 1, "encoding-type": "url"});
    if (text(xml, "DeleteMarker VersionId") === versionId) await s3("DELETE", `${bucket}/${key}`, {versionId});
  },
});

function uploads(bucket, prefix) {
  const states = h("div", {});
  async function send(files) {
    const state = states.appendChild(h("div", {})), stay = event => event.preventDefault();
    addEventListener("beforeunload", stay);
    try {
      for (const [at, [name, file]] of files.entries()) {
        const bar = h("progress", {max: file.size || 1, value: 0, "aria-label": name});
        fill(state, `${name} (${at + 1}/${files.length})`, bar);
        await upload(bucket, prefix + name, file, bytes => { bar.value = bytes; });
      }
      state.remove();
      announce(t("Uploaded: {}", files.length));
      if (states.isConnected && !states.querySelector("progress")) refresh();
    } catch (error) {
      state.querySelector("progress").replaceWith(problem(error), t("Choose the files again: a large one continues where it has stopped."));
      if (!state.isConnected) document.querySelector("main").prepend(state);
    }
    removeEventListener("beforeunload", stay);
  }
  const onchange = ({target}) => {
    send([...target.files].map(file => [file.name, file]));
    target.value = "";
  };
  return h("section", {class: "drop", ondrop: async event => send(await dropped(event.dataTransfer))},
    field(t("Drop files or folders here, or choose files. They replace those of the same name."), "files",
      {type: "file", multiple: true, required: false, onchange}),
    h("small", {}, h("code", {}, `aws s3 cp FILE s3://${bucket}/${prefix}`)), states);
}
