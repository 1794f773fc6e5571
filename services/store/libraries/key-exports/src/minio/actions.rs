//! The actions that MinIO checks for each action of this store.
//!
//! MinIO has fewer actions than AWS. For example, `s3:GetObject` also covers old versions there, so
//! a `Deny` for it must name `s3:GetObjectVersion` here.

use s3_wire::policy::{ResourceType, implemented_actions, matches};
use std::collections::BTreeSet;

/// Each entry has one of our actions, the MinIO actions that allow it, and further MinIO actions
/// that can only deny it. All other actions have the same name in both stores.
const DIFFERENCES: &[(&str, &[&str], &[&str])] = &[
    ("s3:GetObject", &["s3:GetObject"], &["s3:GetObjectVersion"]),
    (
        "s3:GetObjectVersion",
        &["s3:GetObject", "s3:GetObjectVersion"],
        &[],
    ),
    (
        "s3:GetObjectAttributes",
        &["s3:GetObject"],
        &["s3:GetObjectVersion"],
    ),
    (
        "s3:GetObjectVersionAttributes",
        &["s3:GetObject"],
        &["s3:GetObjectVersion", "s3:GetObjectAttributes"],
    ),
    ("s3:DeleteObjectVersion", &["s3:DeleteObject"], &[]),
    ("s3:GetObjectVersionTagging", &["s3:GetObjectTagging"], &[]),
    ("s3:PutObjectVersionTagging", &["s3:PutObjectTagging"], &[]),
    (
        "s3:DeleteObjectVersionTagging",
        &["s3:DeleteObjectTagging"],
        &[],
    ),
    (
        "s3:ListBucketVersions",
        &["s3:ListBucket", "s3:ListBucketVersions"],
        &[],
    ),
    ("s3:GetBucketAcl", &["s3:GetBucketPolicy"], &[]),
    // MinIO lacks these. Like a bucket policy, they can grant access to a bucket.
    ("s3:PutBucketAcl", &["s3:PutBucketPolicy"], &[]),
    (
        "s3:PutBucketOwnershipControls",
        &["s3:PutBucketPolicy"],
        &[],
    ),
    (
        "s3:PutBucketPublicAccessBlock",
        &["s3:PutBucketPolicy"],
        &[],
    ),
    ("s3:PutBucketWebsite", &["s3:PutBucketPolicy"], &[]),
    ("s3:PutBucketLogging", &["s3:PutBucketPolicy"], &[]),
];

/// The actions on `resource_type` that a statement allows or denies. `names` tells whether the
/// statement applies to a given MinIO action.
pub(super) fn translate(
    resource_type: ResourceType,
    allows: bool,
    names: impl Fn(&str) -> bool,
) -> BTreeSet<&'static str> {
    let applies = |action: &&str| match DIFFERENCES.iter().find(|(ours, ..)| ours == action) {
        None => names(action),
        Some((_, allowing, denying)) => {
            let any = |list: &[&str]| list.iter().any(|one| names(one));
            any(allowing) || (!allows && (names(action) || any(denying)))
        }
    };
    implemented_actions(resource_type)
        .iter()
        .copied()
        .filter(applies)
        .collect()
}

/// Whether a pattern in a policy matches an action.
pub(super) fn is_match(pattern: &str, action: &str) -> bool {
    // MinIO spells CORS as Cors.
    matches(&pattern.to_ascii_lowercase(), &action.to_ascii_lowercase())
}
