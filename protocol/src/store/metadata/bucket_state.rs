//! What a shard knows about a bucket as a whole, for commands that cover all buckets.

use super::{BucketId, BucketUsage, Footprint, ObjectLock, Versioning};
use serde::{Deserialize, Serialize};

/// The maximum number of keys of one [`SnapshotKeys`](super::request::SnapshotKeys). The longest
/// keys still fit in a message.
pub const SNAPSHOT_KEYS_MAX: usize = 100;

/// The part of a [`BucketState`] that costs extra reads, and is filled in only on request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateDetail {
    /// Nothing extra.
    None,
    /// `may_have_snapshots` and `journal`.
    Backup,
    /// `changed_ms`.
    LastChange,
    /// `footprint` and `programs`. `Refused` until all members run release 0.4.
    Footprint,
}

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
    /// When its objects last changed, if that is known.
    pub changed_ms: Option<u64>,
    /// What it adds to a user's quota.
    pub footprint: Option<Footprint>,
    /// The bucket with its functions, which counts against the same quota.
    pub programs: Option<BucketId>,
}

impl BucketState {
    /// The state of a bucket about which nothing else is known.
    pub fn new(usage: BucketUsage, versioning: Versioning, lock: Option<ObjectLock>) -> Self {
        Self {
            usage,
            versioning,
            lock,
            may_notify: true,
            may_have_snapshots: true,
            journal: None,
            changed_ms: None,
            footprint: None,
            programs: None,
        }
    }
}

/// The schedules and waiting events in a bucket with programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerState {
    /// Changes whenever the objects below [`CLOCK`](crate::functions::CLOCK) change.
    pub schedules_hash: u64,
    /// Whether there is an object below [`EVENTS`](crate::functions::EVENTS).
    pub has_events: bool,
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
