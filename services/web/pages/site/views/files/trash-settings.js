// A bucket has a trash if versioning is enabled and a lifecycle rule with a fixed ID expires its older versions.

import {all, ignore, s3, text} from "../../s3.js";

const RULE = "trousseau-trash", TRASH_DAYS = 30;
/** The node aborts the console's uploads at this age, in any bucket (metadata-state/src/console_uploads.rs). */
export const UPLOAD_DAYS = 7;

/** @param {string} bucket */
const enableVersioning = bucket => s3("PUT", bucket, {versioning: ""}, "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>");
/** @param {Element} rule */
const expiresVersions = rule => text(rule, "Status") === "Enabled" && text(rule, "NoncurrentDays");

/** Gives a member's new file bucket its trash. It replaces all lifecycle rules. @param {string} bucket */
export async function enableTrash(bucket) {
  // The rule comes first, so that an interruption cannot leave versions that never expire.
  await s3("PUT", bucket, {lifecycle: ""}, `<LifecycleConfiguration><Rule><ID>${RULE}</ID><Filter></Filter><Status>Enabled</Status>`
    + "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
    + `<NoncurrentVersionExpiration><NoncurrentDays>${TRASH_DAYS}</NoncurrentDays></NoncurrentVersionExpiration>`
    + `<AbortIncompleteMultipartUpload><DaysAfterInitiation>${UPLOAD_DAYS}</DaysAfterInitiation></AbortIncompleteMultipartUpload>`
    + "</Rule></LifecycleConfiguration>");
  await enableVersioning(bucket);
}

/**
 * Completes an interrupted `enableTrash`. Versioning has no status only if it was never set, so a trash that
 * the owner has turned off stays off. A bucket with the owner's own rules is left alone too.
 * @param {string} bucket
 */
export async function repairTrash(bucket) {
  if (text((await s3("GET", bucket, {versioning: ""})).xml, "Status")) return;
  const rules = all((await s3("GET", bucket, {lifecycle: ""}).catch(ignore("NoSuchLifecycleConfiguration")))?.xml, "Rule");
  if (!rules.length) await enableTrash(bucket);
  else if (rules.every(rule => text(rule, "ID") === RULE && expiresVersions(rule))) await enableVersioning(bucket);
}

/** For how many days the bucket's trash keeps a file. 0 if it has no trash, or a policy hides the settings. @param {string} bucket */
export async function trashDays(bucket) {
  const setting = async (/** @type {string} */ name) =>
    (await s3("GET", bucket, {[name]: ""}).catch(ignore("NoSuchLifecycleConfiguration")).catch(ignore("AccessDenied")))?.xml;
  if (text(await setting("versioning"), "Status") !== "Enabled") return 0;
  const rules = all(await setting("lifecycle"), "Rule").filter(expiresVersions);
  // Another rule can expire versions earlier.
  return rules.some(rule => text(rule, "ID") === RULE) ? Math.min(...rules.map(rule => Number(text(rule, "NoncurrentDays")))) : 0;
}
