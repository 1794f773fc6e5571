//! When each bucket was last written, as the leader of its shard remembers it. Storing that time
//! would cost each write a row.

use protocol::metadata::{BucketId, Change};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The most buckets that are remembered.
const BUCKETS_MAX: usize = 10_000;

/// The Raft term and the time of the last write, by bucket.
#[derive(Default)]
pub(crate) struct LastChanges(RefCell<BTreeMap<u64, (u64, u64)>>);

impl LastChanges {
    /// Whether a change adds, replaces or removes an object.
    pub(crate) fn counts(change: &Change) -> bool {
        matches!(
            change,
            Change::PutObject { .. }
                | Change::CompleteUpload { .. }
                | Change::DeleteObject { .. }
                | Change::RenameObject { .. }
                | Change::RestoreVersion { .. }
        )
    }

    pub(crate) fn record(&self, bucket: BucketId, term: u64, at_ms: u64) {
        let mut all = self.0.borrow_mut();
        if all.len() >= BUCKETS_MAX && !all.contains_key(&bucket.0) {
            all.pop_first();
        }
        all.insert(bucket.0, (term, at_ms));
    }

    /// The time of the last write in this term. After an earlier term, another leader may have
    /// written.
    pub(crate) fn get(&self, bucket: BucketId, term: u64) -> Option<u64> {
        let (recorded_term, at_ms) = *self.0.borrow().get(&bucket.0)?;
        (recorded_term == term).then_some(at_ms)
    }
}
