// @ts-nocheck
// The settings of a bucket, and the keys that may use it.

import {action, dropdown, errorMessage, field, h, newKey, number, row, section, size, t, table, viewUrl} from "../elements.js";
import {all, s3, text} from "../s3.js";
import {command, isAdmin, may} from "../session.js";
import {heading} from "./files.js";

/** The lifecycle rule that this page manages. Other rules are left unchanged. */
const RULE = "console";

const bucketCommand = (...args) => () => ["trousseau", "bucket", ...args];

export default async function ({bucket}) {
  const info = await command("bucket", "info", bucket);
  return [
    heading(bucket, "", "settings"),
    section(t("Access"), await access(info.name)),
    h("div", {class: "tiles"},
      section(t("Public access"), h("p", {}, info.public ? t("The bucket policy allows public access.") : t("The bucket policy does not allow public access.")),
        action(info.public ? t("Make private") : t("Make public"), {args: bucketCommand("public", bucket, info.public ? "off" : "on")})),
      section(t("Website"), website(info)),
      section(t("Quota"), quota(info)),
      may(bucket, "owner") && [
        section(t("Versioning"), await versioning(bucket).catch(errorMessage)),
        section(t("Lifecycle"), await lifecycle(bucket).catch(errorMessage)),
        section(t("Deletion"), h("p", {}, t("Only an empty bucket can be deleted.")), action(t("Delete bucket"), {
          args: () => ["aws", "s3", "rb", `s3://${bucket}`],
          run: () => s3("DELETE", bucket).then(() => location.assign(viewUrl("buckets"))),
        })),
      ]),
  ];
}

async function access(bucket) {
  const revocation = key => key.own
    ? bucketCommand("key", "remove", bucket, key.name)
    : isAdmin() && (() => ["trousseau", "key", "deny", key.access_key, "--bucket", bucket, "--read", "--write", "--owner"]);
  const rights = key => [key.read && t("read"), key.write && t("write"), key.owner && t("owner")].filter(Boolean).join(", ");
  const keys = await command("bucket", "key", "list", bucket);
  return [
    table([t("Name"), t("Permissions"), t("Actions")],
      keys.map(key => [key.name, rights(key), revocation(key) && action(t("Revoke"), {args: revocation(key)})])),
    action(t("Grant access"), {
      description: t("Creates an access key that is limited to this bucket, for a person or an application."),
      fields: () => [field(t("Name"), "name"), dropdown(t("Permissions"), "write", [["", t("read")], ["--write", t("read and write")]])],
      args: ({name, write}) => ["trousseau", "bucket", "key", "add", bucket, name, write],
      result: newKey,
    }),
  ];
}

function website({name, website, site_url}) {
  if (!site_url) return h("p", {}, t("This node does not serve websites. Start it with --web or --https."));
  if (website) return [
    h("p", {}, h("a", {href: site_url, target: "_blank"}, site_url)),
    action(t("Unpublish"), {description: t("The files stay public until you make them private."), args: bucketCommand("website", name, "--none")}),
  ];
  return [h("p", {}, t("Website hosting is off.")), action(t("Publish"), {
    description: t("Anyone will be able to read all files in this bucket."),
    fields: () => field(t("Index document"), "index", {value: "index.html"}),
    args: ({index}) => ["trousseau", "bucket", "website", name, "--index", index, "--public"],
  })];
}

function quota({name, bytes, max_bytes, objects, max_objects}) {
  const usage = (used, max, format) => max === null ? format(used) : t("{} of {}", format(used), format(max));
  return [
    h("p", {}, `${usage(bytes, max_bytes, size)} · ${t("Objects")} ${usage(objects, max_objects, number)}`),
    isAdmin() && action(t("Set quota"), {
      description: t("Leave a field empty for no limit."),
      fields: () => [
        field(t("Size"), "space", {required: false, placeholder: "10GB", value: max_bytes ?? ""}),
        field(t("Objects"), "count", {required: false, type: "number", value: max_objects ?? ""}),
      ],
      args: ({space, count}) =>
        ["trousseau", "bucket", "quota", name, "--none", space && ["--max-size", space], count && ["--max-objects", count]],
    }),
  ];
}

async function versioning(bucket) {
  const isOn = text((await s3("GET", bucket, {versioning: ""})).xml, "Status") === "Enabled", next = isOn ? "Suspended" : "Enabled";
  return [
    h("p", {}, isOn ? t("Overwritten and deleted files are kept as older versions.") : t("Overwritten and deleted files cannot be restored.")),
    action(isOn ? t("Suspend versioning") : t("Enable versioning"), {
      args: () => ["aws", "s3api", "put-bucket-versioning", "--bucket", bucket, "--versioning-configuration", `Status=${next}`],
      run: () => s3("PUT", bucket, {versioning: ""}, `<VersioningConfiguration><Status>${next}</Status></VersioningConfiguration>`),
    }),
  ];
}

/** The rule that this page manages, and the other rules. */
async function rulesOf(bucket) {
  const rules = await s3("GET", bucket, {lifecycle: ""}).then(({xml}) => all(xml, "Rule"), error => {
    if (error.code !== "NoSuchLifecycleConfiguration") throw error;
    return [];
  });
  const managed = rules.find(rule => text(rule, "ID") === RULE);
  return [managed, rules.filter(rule => rule !== managed)];
}

async function lifecycle(bucket) {
  const limits = [
    ["Expiration", "Days", t("Days until files are deleted")],
    ["NoncurrentVersionExpiration", "NoncurrentDays", t("Days until old versions are deleted")],
  ];
  const [managed, others] = await rulesOf(bucket);
  async function run(days) {
    const set = limits.map(([outer, name]) => days[name] && `<${outer}><${name}>${Number(days[name])}</${name}></${outer}>`).join("");
    const rules = (await rulesOf(bucket))[1].map(rule => rule.outerHTML).join("")
      + (set && `<Rule><ID>${RULE}</ID><Filter></Filter><Status>Enabled</Status>${set}</Rule>`);
    if (rules) await s3("PUT", bucket, {lifecycle: ""}, `<LifecycleConfiguration>${rules}</LifecycleConfiguration>`);
    else await s3("DELETE", bucket, {lifecycle: ""});
  }
  return [
    h("p", {}, limits.map(([, name, label]) => [`${label}: ${text(managed, name) ?? "∞"}`, h("br", {})]),
      others.length > 0 && t("Other rules: {}", others.length)),
    row(action(t("Set lifecycle"), {
      description: t("Leave a field empty for no limit."),
      fields: () => limits.map(([, name, label]) => field(label, name, {type: "number", min: 1, required: false, value: text(managed, name)})),
      args: () => ["aws", "s3api", "put-bucket-lifecycle-configuration", "--bucket", bucket, "--lifecycle-configuration", "file://RULES.json"],
      run,
    })),
  ];
}
