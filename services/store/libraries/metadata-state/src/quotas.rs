//! Bucket quotas. Each write is checked against the usage in the bucket's row, at the moment of the
//! write.

use super::Outcome;
use super::changes::Changes;
use super::registry::open_bucket_row;
use super::rows;
use super::store::Rows;
use crate::Error;
use protocol::metadata::{BucketId, BucketUsage, MetadataError, Quota, Reply};

pub(super) fn set<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    quota: Quota,
) -> Result<Outcome, Error> {
    let Some(mut row) = open_bucket_row(changes.rows, bucket)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    row.usage.quota = quota;
    changes.put(rows::bucket(bucket), &row)?;
    Ok(Ok(Reply::Done))
}

/// Checks whether a write may change a bucket's usage from `before` to `after`. A write that adds
/// nothing is always allowed, even if the bucket is over a quota that was lowered later, so users
/// can still replace large objects with smaller ones.
pub(super) fn check(before: &BucketUsage, after: &BucketUsage) -> Result<(), MetadataError> {
    let exceeds = |before: u64, after: u64, max: Option<u64>| {
        max.filter(|max| after > before && after > *max)
    };
    if let Some(max) = exceeds(before.objects, after.objects, after.quota.objects_max) {
        let why = format!("The bucket may hold at most {max} objects, older versions included");
        return Err(MetadataError::QuotaExceeded(why));
    }
    if let Some(max) = exceeds(before.bytes, after.bytes, after.quota.bytes_max) {
        let why = format!("The bucket may hold at most {max} bytes, older versions included");
        return Err(MetadataError::QuotaExceeded(why));
    }
    Ok(())
}
