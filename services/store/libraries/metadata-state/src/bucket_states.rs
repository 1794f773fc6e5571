//! Reads that cover many buckets of one shard.

use super::registry::{buckets_in_shard, open_bucket_row};
use super::{Error, Rows, journal, snapshots};
use protocol::metadata::{BucketId, BucketState, Totals};

/// The state of each of these buckets; `None` for one that this shard does not have.
pub(super) fn states<R: Rows>(
    rows: &R,
    buckets: &[BucketId],
    for_backup: bool,
) -> Result<Vec<Option<BucketState>>, Error> {
    let state = |&bucket: &BucketId| {
        let Some(row) = open_bucket_row(rows, bucket)? else {
            return Ok(None);
        };
        let (may_have_snapshots, journal) = match for_backup {
            true => (
                snapshots::has_any(rows, bucket)?,
                journal::end(rows, bucket)?,
            ),
            false => (true, None),
        };
        Ok(Some(BucketState {
            usage: row.usage,
            versioning: row.versioning,
            lock: row.lock,
            may_notify: row.notifies,
            may_have_snapshots,
            journal,
        }))
    };
    buckets.iter().map(state).collect()
}

pub(super) fn totals<R: Rows>(rows: &R) -> Result<Totals, Error> {
    let mut totals = Totals::default();
    buckets_in_shard(rows, |bucket| {
        if bucket.open {
            totals.include(bucket.usage);
        }
    })?;
    Ok(totals)
}
