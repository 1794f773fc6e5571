// The settings of a bucket.

import {s3, text} from "../s3.js";
import {command, isAdmin, may} from "../session.js";
import {action, badge, card, checkbox, errorMessage, facts, field, meter, navigate, number, size, sizeLimit, sizePart, sizeArgument, translator} from "../ui.js";
import {bucketHeader, fileCount} from "./bucket/header.js";
import {lifecycleCard} from "./bucket/lifecycle.js";
import {bucketLabel} from "./bucket/names.js";
import {policyCard} from "./bucket/policy.js";
import {longAction} from "./files/actions.js";
import {removeRecordsOf} from "./files/move-journal.js";
import {emptyBucket} from "./files/operations.js";
import {emptyTrash, hasOnlyTrash} from "./files/trash-operations.js";
import {trashDays} from "./files/trash-settings.js";

const t = await translator("bucket-settings");

/** @import {BucketInfo} from "./bucket/header.js" */

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({bucket}) {
  /** @type {BucketInfo} */
  const info = await command("bucket", "info", bucket);
  const ownerCards = may(info.name, "owner") ? [versioningCard, lifecycleCard, policyCard] : [];
  return [
    bucketHeader(info.name, info, "settings"),
    quotaCard(info),
    await Promise.all(ownerCards.map(render => render(info.name).catch(errorMessage))),
    isAdmin() && ownerCard(info),
    deletionCard(info, info.versioned && await trashDays(info.name) > 0),
  ];
}

/** @param {BucketInfo} info */
function quotaCard({name, bytes, max_bytes, objects, max_objects, user}) {
  const edit = isAdmin() && action(t("Set quota"), {
    description: t("Leave a field empty for no limit."),
    fields: () => [
      field(t("Size"), "space", {required: false, placeholder: "10GiB", value: sizeArgument(max_bytes)}),
      field(t("Files"), "count", {required: false, type: "number", min: 0, value: max_objects}),
    ],
    args: ({space, count}) => ["trousseau", "bucket", "quota", name, "--none", space && ["--max-size", space.replaceAll(" ", "")], count && ["--max-objects", count]],
  });
  const hasLimit = max_bytes !== null || max_objects !== null;
  const description = [!hasLimit && t("This bucket has no limit of its own."), user && t("It counts towards the quota of {}.", user)].filter(Boolean).join(" ");
  return card({title: t("Quota"), icon: "gauge", description, actions: edit}, hasLimit && facts([
    max_bytes !== null && [t("Size"), [t("{} of {}", sizePart(bytes, max_bytes), sizeLimit(max_bytes)), meter(t("Size"), bytes, max_bytes)]],
    max_objects !== null && [t("Files"), [t("{} of {}", number(objects), number(max_objects)), meter(t("Files"), objects, max_objects)]],
  ]));
}

/** @param {string} bucket */
async function versioningCard(bucket) {
  const isOn = text((await s3("GET", bucket, {versioning: ""})).xml, "Status") === "Enabled", next = isOn ? "Suspended" : "Enabled";
  const days = await trashDays(bucket);
  return card({
    title: [t("Versioning"), " ", isOn ? badge(t("On"), "good") : badge(t("Off"))], icon: "history",
    description: days ? t("The trash needs versioning. Days until it deletes a file: {}.", days)
      : isOn ? t("Overwritten and deleted files are kept as older versions.") : t("Overwritten and deleted files cannot be restored."),
    actions: action(isOn ? t("Suspend versioning") : t("Enable versioning"), {
      description: isOn ? t("Existing versions are kept.") : t("Older versions count towards the quota. A lifecycle rule can delete them."),
      args: () => ["aws", "s3api", "put-bucket-versioning", "--bucket", bucket, "--versioning-configuration", `Status=${next}`],
      run: () => s3("PUT", bucket, {versioning: ""}, `<VersioningConfiguration><Status>${next}</Status></VersioningConfiguration>`),
    }),
  });
}

/** @param {BucketInfo} info */
const ownerCard = ({name, user}) => card({
  title: t("Owner"), icon: "user", description: user ? t("This bucket belongs to {}.", user) : t("This bucket belongs to no user."),
  actions: action(t("Change owner"), {
    description: t("The owner has all rights on the bucket, and it counts towards their quota. The previous owner loses their rights."),
    fields: () => field(t("User"), "next", {required: false, value: user}, t("Leave it empty for no owner.")),
    args: ({next}) => ["trousseau", "bucket", "owner", name, next || "--none"],
  }),
});

/** @param {BucketInfo} info @param {boolean} hasTrash */
function deletionCard({name, objects, bytes, functions}, hasTrash) {
  const isOwner = may(name, "owner"), canEmpty = isOwner && may(name, "read") && may(name, "write");
  const remove = longAction(t("Delete bucket"), {
    icon: "trash", danger: true, confirm: bucketLabel(name), description: t("This cannot be undone. The name becomes available to others.") + (functions ? ` ${t("Its functions are deleted, too.")}` : "")
      + (hasTrash ? ` ${t("Its trash is deleted, too.")}` : ""),
    fields: () => canEmpty && checkbox(t("Also delete everything in it"), "force", {value: "--force", help: t("{} ({}), and all older versions", fileCount(objects), size(bytes))}),
    args: ({force}) => isOwner ? ["aws", "s3", "rb", `s3://${name}`, force] : ["trousseau", "bucket", "delete", name],
    after: () => navigate("buckets"),
  }, async ({force}, progress) => {
    if (!isOwner) return command("bucket", "delete", name);
    if (force || (canEmpty && await hasOnlyTrash(name))) {
      // Snapshots prevent the deletion, so they must be noticed before any file is gone.
      const snapshots = await command("snapshot", "list", name).catch(() => []); // only users and operators can see them
      if (snapshots.length) throw new Error(t("This bucket has snapshots. Delete them first."));
      await (force ? emptyBucket : emptyTrash)(name, progress);
    }
    await s3("DELETE", name);
    removeRecordsOf(name);
  });
  return card({title: t("Delete this bucket"), icon: "trash", danger: true, description: t("Its site, its links and the keys for it stop working."), actions: remove});
}
