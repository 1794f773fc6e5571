//! The state of one shard as a deterministic state machine. From the current rows and a command, it
//! computes the new rows and a reply.
//!
//! It reads no clock, generates no random numbers and does no I/O of its own. The proposer of a
//! command writes the time and all random values into the command. So replicas that apply the same
//! commands in the same order have identical rows, byte for byte. A refused command changes
//! nothing, except that [`apply`] records the blocks of a refused write as garbage.
//!
//! Shard 0 also contains the registry: access keys, users, rights and the names of buckets. All
//! objects of a bucket are in one shard.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod aliases;
mod backup_times;
mod bounds;
mod bucket_states;
mod changes;
mod commands;
mod console_uploads;
mod damage;
mod error;
mod expiry;
mod footprints;
mod importing;
mod journal;
mod kms;
mod last_change;
mod layout;
mod lifecycle;
mod listing;
mod locks;
pub mod names;
mod notifications;
mod objects;
mod policy_listing;
pub mod program_buckets;
mod quotas;
mod reads;
mod registry;
mod renaming;
mod restoring;
mod revisions;
mod roster;
mod rows;
mod schedule;
mod settings;
mod snapshots;
mod store;
mod sweeping;
mod upload_listing;
mod upload_quota;
mod uploads;
mod user_quota;
mod users;
mod vault;
mod version_listing;
mod versions;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use bounds::check;
pub use bucket_states::bucket_states;
pub use commands::{apply, is_scanning_change, new_blocks};
pub use console_uploads::{ConsoleUploads, scan_console_uploads};
pub use damage::{find_objects, referenced_blocks};
pub use error::Error;
pub use expiry::{ExpiryTime, expiry_time_of};
pub use footprints::{footprint, is_costly_to_measure, needs_meter};
pub use kms::has_kms_keys;
pub use last_change::estimate_last_changes;
pub use layout::{Arrangement, Layout, LayoutChange, Moving, initial_copies, layout};
pub use lifecycle::{Cursor, Expired, ExpiredItem, LifecyclePage, scan_lifecycle};
pub use listing::{PageBudget, common_prefix};
pub use locks::is_protected;
pub use notifications::next_events;
pub use policy_listing::policies;
pub use reads::{batch_reply, is_scanning_read, read};
pub use registry::{
    BucketInShard, bucket_name, buckets_after, buckets_in_shard, find_bucket, is_versioned,
    missing_keys, next_bucket, registered, revision, usage, volume_hash_keys,
};
pub use restoring::revert_times;
pub use revisions::{Affected, Revisions};
pub use roster::{ClusterChange, is_invited, roster};
pub use rows::format_of_row;
pub use schedule::{
    ABORT_REASON_BYTES_MAX, RollingRestart, SCHEDULED_MAX, Schedule, ScheduleChange, schedule,
};
pub use settings::{buckets_with_lifecycle, lifecycle_of};
pub use snapshots::{changed_since, has_exact_snapshots};
pub use store::{MemoryStore, Rows, Store};
pub use sweeping::{fingerprint, fingerprints, garbage, has_barrier, is_referenced, reclaimable};
pub use upload_listing::Page as UploadPage;
pub use upload_quota::{bucket_with_byte_quota, has_upload_count};
pub use user_quota::{Allowance, needs_allowance};
pub use users::{FreshKey, find_user, has_users, hide_expired_keys, owned_buckets, quota_of_owner};

use protocol::block::{BlockRef, Epoch, HashKey};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{
    BucketId, Change, MetadataError, Precondition, Reply, UserChange, Versioning,
};
use protocol::volumes::INDEX_PREFIX;
use serde::{Deserialize, Serialize};

/// The format version of commands and rows on disk. Increment it with each change that makes
/// existing data decode differently, here or in the types of `protocol::metadata` that commands and
/// rows contain. A new enum variant after the existing ones does not need a new version.
pub const FORMAT: u32 = 7;

/// The format of data that release 0.2 cannot read.
const FORMAT_0_3: u32 = 8;
/// The format of data that release 0.3 cannot read.
pub const FORMAT_0_4: u32 = 9;

/// The highest format that this program opens. The format of a data directory is raised by the
/// first command that needs it ([`AnyChange::format`]). Until then, a node whose upgrade fails can
/// roll back to the earlier release.
pub const FORMAT_MAX: u32 = FORMAT_0_4;

/// The result of a command: a reply, or the reason for the refusal.
pub type Outcome = Result<Reply, MetadataError>;

/// One change of the state. Contains all values that a replica must not determine itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The time of the proposal, in milliseconds since 1970.
    pub at_ms: u64,
    /// The change.
    pub change: AnyChange,
}

/// One change of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of protocol::metadata")]
pub enum AnyChange {
    /// A client's change. Each one is a single command.
    Client(Change),
    /// Removes a version that a lifecycle rule has expired, unless it has changed since the scan.
    Expire {
        bucket: BucketId,
        key: String,
        what: Expired,
    },
    /// Shard 0: registers the bucket's name, after [`AnyChange::OpenBucket`]. Refused if the id was
    /// assigned to another bucket in the meantime.
    RegisterBucket {
        id: BucketId,
        name: String,
        owner: String,
        hash_key: HashKey,
        versioned: bool,
    },
    /// Shard 0: records that the bucket has versions, after [`AnyChange::PutVersioning`]. Safe to
    /// repeat.
    MarkVersioned { id: BucketId, name: String },
    /// Shard 0: removes the bucket's name, after [`AnyChange::CloseBucket`]. Safe to repeat.
    UnregisterBucket { id: BucketId, name: String },
    /// The bucket's shard: opens the bucket for objects. Safe to repeat before the bucket is
    /// registered.
    OpenBucket {
        id: BucketId,
        name: String,
        locked: bool,
    },
    /// The bucket's shard: closes the bucket if it is empty, so that it accepts no objects. Safe to
    /// repeat.
    CloseBucket { id: BucketId },
    /// The bucket's shard: removes the row of a closed bucket, after
    /// [`AnyChange::UnregisterBucket`]. Safe to repeat.
    ForgetBucket { id: BucketId },
    /// The bucket's shard: sets the versioning of the bucket.
    PutVersioning {
        bucket: BucketId,
        versioning: Versioning,
    },
    /// Removes garbage entries after the sweep has processed them: their blocks are deleted, or are
    /// referenced again. Safe to repeat.
    ForgetGarbage { garbage: Vec<(u64, BlockRef)> },
    /// Drops some of the parts that are no longer needed. Safe to repeat.
    Reclaim,
    /// Removes the queued events for a webhook up to this number, after their delivery. Refused for
    /// a number that [`next_events`] cannot have returned. Safe to repeat.
    ForgetEvents { webhook: String, upto: u64 },
    /// Shard 0: changes the layout of blocks.
    Layout(LayoutChange),
    /// Shard 0: changes the roster or the invitations.
    Cluster(ClusterChange),
    /// Shard 0: changes the schedule of placed services.
    Schedule(ScheduleChange),
    /// A client's change that references new blocks stored on several nodes. `witness` lists epochs
    /// at which enough block-stores had each block. If the shard has a later barrier for one of
    /// these stores, the change is refused with [`MetadataError::BlocksStale`] and has no other
    /// effect.
    Witnessed { change: Change, witness: Vec<Epoch> },
    /// A block-store has condemned blocks. From now on, the shard refuses writes that saw their
    /// blocks in this store at an earlier epoch. The barrier itself is refused if the shard has a
    /// later one for the same store: then the store's disk was restored from an old copy. Safe to
    /// repeat.
    Barrier { since: Epoch },
    /// Reverts a key to its state in a snapshot. The command's time must come from
    /// [`revert_times`]. Safe to repeat.
    Revert {
        bucket: BucketId,
        snapshot: u64,
        key: String,
    },
    /// Caches the total part size of a bucket's in-progress uploads, so that [`AnyChange::Counted`]
    /// need not read them. Safe to repeat. Since release 0.3.
    CountUploads {
        bucket: BucketId,
        roster_version: u64,
    },
    /// As [`AnyChange::Witnessed`], but the parts of uploads in progress count towards the bucket's
    /// quota. The witness may be empty. Since release 0.3.
    Counted { change: Change, witness: Vec<Epoch> },
    /// Shard 0: changes users or groups. Since release 0.3.
    Users { change: UserChange, fresh: FreshKey },
    /// Starts to keep track of a bucket's footprint. Safe to repeat. Since release 0.3.
    MeterBucket { bucket: BucketId },
    /// As [`AnyChange::Counted`], and the quota of the bucket's owner applies, too.
    /// [`AnyChange::MeterBucket`] must precede it. Since release 0.3.
    Metered {
        change: Change,
        witness: Vec<Epoch>,
        allowance: Allowance,
    },
    /// As [`AnyChange::Revert`], within the quota of the bucket's owner.
    /// [`AnyChange::MeterBucket`] must precede it. Since release 0.3.
    MeteredRevert {
        bucket: BucketId,
        snapshot: u64,
        key: String,
        allowance: Allowance,
    },
    /// As [`AnyChange::Expire`], if the version still has all of these tags. Since release 0.4.
    ExpireTagged {
        bucket: BucketId,
        key: String,
        what: Expired,
        tags: Vec<(String, String)>,
    },
    /// From now on, the snapshots in this shard keep nothing of objects that are newer than
    /// themselves. Safe to repeat. Since release 0.4.
    MakeSnapshotsExact,
}

impl AnyChange {
    /// The bucket whose objects, uploads or versioning this change can alter. Read leases on it
    /// must end before the change is proposed.
    pub fn bucket(&self) -> Option<BucketId> {
        match self {
            Self::Client(change)
            | Self::Witnessed { change, .. }
            | Self::Counted { change, .. }
            | Self::Metered { change, .. } => change.bucket(),
            Self::Expire { bucket, .. }
            | Self::ExpireTagged { bucket, .. }
            | Self::PutVersioning { bucket, .. }
            | Self::Revert { bucket, .. }
            | Self::MeteredRevert { bucket, .. } => Some(*bucket),
            Self::OpenBucket { id, .. } | Self::CloseBucket { id } | Self::ForgetBucket { id } => {
                Some(*id)
            }
            // `Reclaim` removes only rows that no object refers to any more.
            Self::Reclaim
            | Self::RegisterBucket { .. }
            | Self::MarkVersioned { .. }
            | Self::UnregisterBucket { .. }
            | Self::ForgetGarbage { .. }
            | Self::ForgetEvents { .. }
            | Self::Layout(_)
            | Self::Cluster(_)
            | Self::Schedule(_)
            | Self::Barrier { .. }
            | Self::CountUploads { .. }
            | Self::MeterBucket { .. }
            | Self::MakeSnapshotsExact
            | Self::Users { .. } => None,
        }
    }

    /// The minimum data directory format whose log can contain this change.
    pub fn format(&self) -> u32 {
        match self {
            Self::Client(Change::RestoreKmsKey(_) | Change::StartJournal { .. })
            | Self::ExpireTagged { .. }
            | Self::MakeSnapshotsExact
            | Self::Cluster(ClusterChange::AdmitAndPrune { .. })
            | Self::Users {
                change: UserChange::RestoreGroup { .. },
                ..
            } => FORMAT_0_4,
            Self::Schedule(change) if change.next.needs_release_0_4() => FORMAT_0_4,
            Self::Client(change) | Self::Witnessed { change, .. }
                if writes_volume_index(change) =>
            {
                FORMAT_0_4
            }
            Self::CountUploads { .. }
            | Self::Counted { .. }
            | Self::Users { .. }
            | Self::MeterBucket { .. }
            | Self::Metered { .. }
            | Self::MeteredRevert { .. } => FORMAT_0_3,
            Self::Client(change) | Self::Witnessed { change, .. }
                if is_fenced(change) || matches!(change, Change::Import { .. }) =>
            {
                FORMAT_0_3
            }
            Self::Client(Change::SetBucketSetting { kind, .. }) => format_of_setting(*kind),
            _ => FORMAT,
        }
    }
}

fn format_of_setting(kind: SettingKind) -> u32 {
    if kind.needs_release_0_4() {
        FORMAT_0_4
    } else if kind.needs_release_0_3() {
        FORMAT_0_3
    } else {
        FORMAT
    }
}

/// Whether the change writes the index of a volume, which release 0.3 would report as damaged.
pub fn writes_volume_index(change: &Change) -> bool {
    is_fenced(change)
        && matches!(change, Change::PutObject { key, .. } if key.starts_with(INDEX_PREFIX))
}

/// Whether the change takes effect only while its sender owns a volume.
pub fn is_fenced(change: &Change) -> bool {
    matches!(
        change,
        Change::PutObject {
            precondition: Precondition::Owner(_),
            ..
        } | Change::DeleteObject {
            precondition: Precondition::Owner(_),
            ..
        }
    )
}

impl From<Change> for AnyChange {
    fn from(change: Change) -> Self {
        Self::Client(change)
    }
}
