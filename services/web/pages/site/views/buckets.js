// @ts-nocheck
// The buckets that the key can access. Operators see all buckets, sorted by size.

import {action, field, fill, h, link, number, row, size, t, table} from "../elements.js";
import {all, s3, text} from "../s3.js";
import {command, isAdmin, may, mayManage, session} from "../session.js";

const ROWS_MAX = 200;

export default async function () {
  const {role, create_buckets} = session.me;
  const buckets = role
    ? (await command("bucket", "list")).sort((a, b) => b.bytes - a.bytes)
    : all((await s3("GET", "")).xml, "Bucket").map(bucket => ({name: text(bucket, "Name")}));
  const total = buckets.reduce((sum, bucket) => sum + bucket.bytes, 0), list = h("div", {});
  const usage = bucket => [size(bucket.bytes), h("meter", {value: bucket.bytes / (total || 1), "aria-label": bucket.name}), number(bucket.objects)];
  const show = search => {
    const found = buckets.filter(bucket => bucket.name.includes(search));
    fill(list,
      table([t("Name"), ...role ? [t("Size"), t("Share of total"), t("Objects")] : []],
        found.slice(0, ROWS_MAX).map(bucket => [name(bucket.name), ...role ? usage(bucket) : []])),
      found.length > ROWS_MAX && t("{} more. Use the search to find them.", number(found.length - ROWS_MAX)));
  };
  show("");
  const creation = create_buckets
    ? {args: ({name}) => ["aws", "s3", "mb", `s3://${name}`], run: ({name}) => s3("PUT", name)}
    : isAdmin() && {args: ({name}) => ["trousseau", "bucket", "create", name]};
  const fields = () => field(t("Name"), "name", {pattern: "[a-z0-9.\\-]{3,63}", title: "a-z 0-9 . -"});
  return [
    h("h1", {}, t("Buckets")),
    h("section", {class: "card"},
      row(creation && action(t("New bucket"), {fields, ...creation}),
        h("input", {type: "search", placeholder: t("Search"), "aria-label": t("Search"), oninput: event => show(event.target.value)})),
      list),
  ];
}

function name(bucket) {
  if (may(bucket, "read") || may(bucket, "write")) return link(bucket, "files", {bucket});
  return mayManage(bucket) ? link(bucket, "settings", {bucket}) : bucket;
}
