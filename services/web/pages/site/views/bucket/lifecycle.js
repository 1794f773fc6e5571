// The lifecycle rule that the console manages. The bucket's other rules are left unchanged.

import {all, ignore, s3, text} from "../../s3.js";
import {action, card, facts, field, plural, translator} from "../../ui.js";
import {trashDays} from "../files/trash-settings.js";

const t = await translator("bucket-settings");

const RULE = "console", RULE_PATTERN = /^console(-\d+)?$/;

/**
 * Whether the form shows all of this rule. One that got a filter or another setting elsewhere counts as another rule.
 * @param {Element} rule
 */
const isManaged = rule => RULE_PATTERN.test(text(rule, "ID")) && text(rule, "Status") === "Enabled"
  && all(rule, "*").every(part => part.childElementCount > 0 || !part.textContent || part.matches("ID, Status, Expiration > Days, NoncurrentVersionExpiration > NoncurrentDays"));

/** @param {Element[]} rules */
function unusedId(rules) {
  const used = new Set(rules.map(rule => text(rule, "ID")));
  let id = RULE;
  for (let count = 2; used.has(id); count++) id = `${RULE}-${count}`;
  return id;
}

/** @param {string} bucket */
async function rulesOf(bucket) {
  const rules = all((await s3("GET", bucket, {lifecycle: ""}).catch(ignore("NoSuchLifecycleConfiguration")))?.xml, "Rule");
  const managed = rules.find(isManaged);
  return {managed, others: rules.filter(rule => rule !== managed)};
}

/** @param {string} bucket */
export async function lifecycleCard(bucket) {
  const limits = [
    ["Expiration", "Days", t("Days until files are deleted"), t("Files")],
    ["NoncurrentVersionExpiration", "NoncurrentDays", t("Days until old versions are deleted"), t("Old versions")],
  ];
  const [{managed, others}, trash] = await Promise.all([rulesOf(bucket), trashDays(bucket)]);
  /** @param {import("../../ui/forms.js").Values} days */
  async function run(days) {
    const set = limits.map(([outer, name]) => days[name] && `<${outer}><${name}>${Number(days[name])}</${name}></${outer}>`).join("");
    const kept = (await rulesOf(bucket)).others;
    const rules = kept.map(rule => rule.outerHTML).join("")
      + (set && `<Rule><ID>${unusedId(kept)}</ID><Filter></Filter><Status>Enabled</Status>${set}</Rule>`);
    if (rules) await s3("PUT", bucket, {lifecycle: ""}, `<LifecycleConfiguration>${rules}</LifecycleConfiguration>`);
    else await s3("DELETE", bucket, {lifecycle: ""});
  }
  const edit = action(t("Set lifecycle"), {
    danger: true, kind: "plain", run,
    description: t("The limits also apply to existing files, and to the files of a site. Leave a field empty for no limit."),
    fields: () => limits.map(([, name, label]) => field(label, name, {type: "number", min: 1, required: false, value: text(managed, name)})),
    args: () => ["aws", "s3api", "put-bucket-lifecycle-configuration", "--bucket", bucket, "--lifecycle-configuration", "file://RULES.json"],
  });
  const describe = (/** @type {string} */ days) => days ? plural(Number(days), t("Deleted after {} day"), t("Deleted after {} days")) : t("Kept");
  return card({title: t("Lifecycle"), icon: "clock", description: t("Deletes files automatically when they reach an age."), actions: edit},
    (managed || others.length > 0) && facts([
      ...limits.map(([, name, , label]) => /** @type {[string, string]} */ ([label, describe(trash && name === "NoncurrentDays" ? String(trash) : text(managed, name))])),
      others.length > 0 && [t("Other rules"), others.length],
    ]));
}
