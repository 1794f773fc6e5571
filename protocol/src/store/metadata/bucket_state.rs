//! What a shard knows about a bucket as a whole, for commands that cover all buckets.

use super::{BucketUsage, ObjectLock, Versioning};
use serde::{Deserialize, Serialize};

/// The maximum number of keys of one [`SnapshotKeys`](super::request::SnapshotKeys). The longest
/// keys still fit in a message.
pub const SNAPSHOT_KEYS_MAX: usize = 100;

/// A bucket in its own shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketState {
    /// Its usage and quota.
    pub usage: BucketUsage,
    /// Its versioning.
    pub versioning: Versioning,
    /// Its object lock.
    pub lock: Option<ObjectLock>,
    /// False if it is known to have no notification rules.
    pub may_notify: bool,
    /// False if it is known to have no snapshots.
    pub may_have_snapshots: bool,
    /// The end of its journal, if it has one.
    pub journal: Option<JournalPosition>,
}

/// A position in a bucket's journal, which lists the keys that have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalPosition {
    /// The number of earlier entries.
    pub number: u64,
    /// When the journal reached this position. A shard that is reset to an older state reaches the
    /// same numbers again, but at other times.
    pub at_ms: u64,
}

/// The usage of several buckets together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Totals {
    /// The number of buckets.
    pub buckets: u64,
    /// As in [`BucketUsage`].
    pub objects: u64,
    /// As in [`BucketUsage`].
    pub bytes: u64,
}

impl Totals {
    /// Adds other buckets.
    pub fn include(&mut self, other: impl Into<Self>) {
        let other = other.into();
        self.buckets = self.buckets.saturating_add(other.buckets);
        self.objects = self.objects.saturating_add(other.objects);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl From<BucketUsage> for Totals {
    fn from(usage: BucketUsage) -> Self {
        Self {
            buckets: 1,
            objects: usage.objects,
            bytes: usage.bytes,
        }
    }
}
