// The policy of a bucket, with an editor that the node checks while the user types.

import {ignore, s3} from "../../s3.js";
import {commandWithFile} from "../../session.js";
import {action, button, card, codeBlock, errorMessage, fill, h, hint, nodeMessage, notice, row, textArea, translator} from "../../ui.js";

const t = await translator("bucket-settings");

const CHECK_DELAY_MS = 400;

/** Indents a policy, unless parsing it would change it. @param {string} text */
const indented = text => JSON.stringify(JSON.parse(text)) === text ? JSON.stringify(JSON.parse(text), null, 2) : text;

/** @param {string} bucket */
export async function policyCard(bucket) {
  const stored = (await s3("GET", bucket, {policy: ""}).catch(ignore("NoSuchBucketPolicy")))?.body, text = stored && indented(stored);
  const edit = action(text ? t("Edit policy") : t("Add a policy"), {
    icon: "edit", wide: true, submit: t("Save"), fields: () => editor(bucket, text ?? ""),
    args: () => ["aws", "s3api", "put-bucket-policy", "--bucket", bucket, "--policy", "file://policy.json"],
    run: ({policy}) => s3("PUT", bucket, {policy: ""}, policy),
  });
  const remove = text && action(t("Remove policy"), {
    danger: true, description: t("All access that the policy grants ends, including public access. So do its restrictions."),
    args: () => ["aws", "s3api", "delete-bucket-policy", "--bucket", bucket], run: () => s3("DELETE", bucket, {policy: ""}),
  });
  return card({title: t("Policy"), icon: "shield", description: t("Finer rules than sharing offers, in the policy language of S3."), actions: [remove, edit]},
    text && codeBlock(text));
}

/** @param {string} bucket @returns {[string, object][]} */
const examples = bucket => [
  [t("Make one folder public"), {Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/public/*`}],
  [t("Forbid deletion"), {Effect: "Deny", Principal: "*", Action: ["s3:DeleteObject", "s3:DeleteObjectVersion"], Resource: `arn:aws:s3:::${bucket}/*`}],
  [t("Require TLS"), {
    Effect: "Deny", Principal: "*", Action: "s3:*", Resource: [`arn:aws:s3:::${bucket}`, `arn:aws:s3:::${bucket}/*`],
    Condition: {Bool: {"aws:SecureTransport": "false"}},
  }],
];

/** @param {string} bucket @param {string} text */
function editor(bucket, text) {
  const element = textArea(t("Policy in JSON"), "policy", text, {rows: 14}), verdict = h("div", {role: "status"});
  const input = /** @type {HTMLTextAreaElement} */ (element.querySelector("textarea"));
  let timer = 0;
  async function check() {
    const policy = input.value, result = policy.trim() && await judge(bucket, policy).catch(errorMessage);
    if (policy === input.value) fill(verdict, result);
  }
  /** @param {object} statement */
  function add(statement) {
    try {
      const policy = JSON.parse(input.value.trim() || '{"Version": "2012-10-17"}');
      input.value = JSON.stringify({...policy, Statement: [policy.Statement ?? [], statement].flat()}, null, 2);
    } catch {
      // The check explains why the text is not JSON.
    }
    return check();
  }
  input.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(check, CHECK_DELAY_MS);
  });
  check();
  return [element, row(hint(t("Add a rule:")), examples(bucket).map(([label, statement]) => button(label, () => add(statement), {small: true}))), verdict];
}

/** @param {string} bucket @param {string} policy */
async function judge(bucket, policy) {
  try {
    JSON.parse(policy);
  } catch (error) {
    return notice("bad", t("This is not valid JSON: {}", /** @type {Error} */ (error).message));
  }
  /** @type {{error: string | null, error_coded?: import("../../ui/node-messages.js").Coded, public: boolean}} */
  const result = await commandWithFile(policy, "bucket", "check-policy", bucket, "--file", "policy.json");
  if (result.error) return notice("bad", nodeMessage(result.error, result.error_coded));
  return result.public ? notice("warn", t("The policy is valid. It lets anyone on the internet access files.")) : notice("good", t("The policy is valid."));
}
