//! Reads that cover many buckets of one shard.

use super::changes::{has_prefix, scan_prefix};
use super::registry::{buckets_in_shard, open_bucket_row};
use super::{Error, Rows, journal, rows, snapshots};
use protocol::functions::{BUCKET_PREFIX, CLOCK, EVENTS};
use protocol::metadata::{BucketId, BucketState, PAGE_MAX, StateDetail, Totals, TriggerState};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow::{Break, Continue};

/// The state of each of these buckets; `None` for one that this shard does not have. Details other
/// than those for a backup need more than these rows, so the service adds them.
pub fn bucket_states<R: Rows>(
    rows: &R,
    buckets: &[BucketId],
    detail: StateDetail,
) -> Result<Vec<Option<BucketState>>, Error> {
    let state = |&bucket: &BucketId| {
        let Some(row) = open_bucket_row(rows, bucket)? else {
            return Ok(None);
        };
        let mut state = BucketState::new(row.usage, row.versioning, row.lock);
        state.may_notify = row.notifies;
        if detail == StateDetail::Backup {
            state.may_have_snapshots = snapshots::has_any(rows, bucket)?;
            state.journal = journal::end(rows, bucket)?;
        }
        Ok(Some(state))
    };
    buckets.iter().map(state).collect()
}

/// See [`protocol::metadata::Operation::GetTriggerStates`].
pub(super) fn triggers<R: Rows>(
    rows: &R,
    buckets: &[BucketId],
) -> Result<Vec<(BucketId, TriggerState)>, Error> {
    let mut found = Vec::new();
    for &bucket in buckets {
        // The caller must learn nothing about the objects of other buckets.
        if !open_bucket_row(rows, bucket)?.is_some_and(|row| row.name.starts_with(BUCKET_PREFIX)) {
            continue;
        }
        let (mut hasher, mut schedules) = (DefaultHasher::new(), 0);
        scan_prefix(rows, &rows::object(bucket, CLOCK), |key, head| {
            (key, head).hash(&mut hasher);
            schedules += 1;
            Ok(if schedules < PAGE_MAX {
                Continue(())
            } else {
                Break(())
            })
        })?;
        let state = TriggerState {
            schedules_hash: hasher.finish(),
            has_events: has_prefix(rows, rows::object(bucket, EVENTS))?,
        };
        if schedules > 0 || state.has_events {
            found.push((bucket, state));
        }
    }
    Ok(found)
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
