//! Relates a bucket `NAME` to `functions-NAME`, which holds its programs.

use crate::registry::bucket_row;
use crate::settings::bucket_with_kinds;
use crate::{Error, Rows, find_bucket};
use protocol::functions::{BUCKET_PREFIX, PROGRAMS_QUOTA, bucket_for, is_bucket_for};
use protocol::metadata::{Bucket, BucketId};

/// The bucket with this name, and the bucket of its programs, if both exist.
pub fn pair<R: Rows>(registry: &R, name: &str) -> Result<Option<(Bucket, Bucket)>, Error> {
    let Some(programs) = bucket_with_kinds(registry, &bucket_for(name))? else {
        return Ok(None);
    };
    let source = bucket_with_kinds(registry, name)?;
    let source = source.filter(|(source, kinds)| is_bucket_for(&programs, (source, *kinds)));
    Ok(source.map(|(source, _)| (source, programs.0)))
}

/// The bucket whose owner is charged for writes to `bucket`: itself, unless it holds programs.
/// `None` for the programs of a bucket that an earlier release has deleted.
pub fn charged_bucket<R: Rows>(
    registry: &R,
    shard: &R,
    bucket: BucketId,
) -> Result<Option<BucketId>, Error> {
    if let Some(row) = bucket_row(shard, bucket)?
        && let Some(source) = row.name.strip_prefix(BUCKET_PREFIX)
    {
        if let Some((source, _)) = pair(registry, source)? {
            return Ok(Some(source.id));
        }
        let is_unowned = find_bucket(registry, &row.name)?.is_some_and(|one| one.owner.is_empty());
        if is_unowned && row.usage.quota == PROGRAMS_QUOTA {
            return Ok(None);
        }
    }
    Ok(Some(bucket))
}
