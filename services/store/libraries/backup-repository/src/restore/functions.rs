//! The functions of a bucket have their own bucket and access key. Both are deleted with the bucket,
//! so a `backups restore` that recreates it includes them.

use crate::records::{Backup, BucketCopy};
use protocol::bucket_settings::SettingKind;
use stored_functions::{Grant, bucket_for};

/// The saved bucket with the programs of `source`, and the access key with which they run.
pub(super) fn of<'a>(backup: &'a Backup, source: &BucketCopy) -> Option<(&'a BucketCopy, String)> {
    let kind = SettingKind::Functions.number();
    let (_, document) = source.settings.iter().find(|(number, _)| *number == kind)?;
    let grant: Grant = serde_json::from_slice(document).ok()?;
    let name = bucket_for(&source.bucket.name);
    let programs = backup
        .buckets
        .iter()
        .find(|copy| copy.bucket.name == name)?;
    (grant.bucket == source.bucket.name).then_some((programs, grant.access_key))
}
