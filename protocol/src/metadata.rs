//! Metadata: keys, buckets, objects and uploads. The calls are linearizable: each takes effect at
//! one instant between call and answer.
//!
//! Every change is committed to the shard's log on disk before it is answered. If the service dies
//! before it answers, the change has happened completely or not at all, and the caller cannot know
//! which. So the caller must not repeat a change silently, unless the operation is documented as
//! harmless to repeat. Reads may always be repeated.

mod changes;
mod clock;
mod encryption;
mod entries;
mod error;
mod layout;
mod notification;
mod objects;
mod registry;
pub mod scope;
mod snapshots;
mod vault;
mod versions;

pub use changes::Change;
pub use clock::{CLOCK_TOLERANCE_MS, ClockGap, ClockReport};
pub use encryption::{
    DataKey, Encryption, KMS_CONTEXT_BYTES_MAX, KMS_KEYS_MAX, KeySource, KmsKey, KmsUse, Salt,
};
pub use entries::{After, Entries, Entry};
pub use error::MetadataError;
pub use layout::{
    ArrangementReport, LayoutEdit, LayoutReport, MovingReport, NodeShare, Role, StagedReport,
};
pub use notification::{
    Destination, EVENTS_PAGE_MAX, EVENTS_WAITING_MAX, Event, EventId, EventKind, EventPattern,
    NOTIFICATION_RULES_MAX, Notification, NotificationRule, WEBHOOK_NAME_BYTES_MAX,
    is_webhook_name,
};
pub use objects::{
    AfterUpload, Checksum, Content, NewObject, Object, Part, Precondition, Upload, UploadEntry,
};
pub use registry::{
    ALIASES_MAX, AccessKey, Bucket, BucketId, BucketUsage, PolicyHolder, Quota, Rights,
};
pub use snapshots::{
    BACKUPS_APART_MS, BackupTimes, SNAPSHOT_NAME_BYTES_MAX, SNAPSHOTS_MAX, Snapshot, StoredVersion,
    is_snapshot_name,
};
pub use vault::{
    ROLE_PREFIX, VAULT_NAME_BYTES_MAX, VAULT_SECRET_BYTES_MAX, VAULT_VALUE_BYTES_MAX, VaultEntry,
    VaultSecret,
};
pub use versions::{
    AfterVersion, AttributeChange, Attributes, Conditions, ObjectLock, Retention, RetentionMode,
    RetentionSpan, TAG_NAME_BYTES_MAX, TAG_VALUE_BYTES_MAX, TAGS_MAX, TOKEN_BYTES_MAX,
    VersionEntry, VersionId, Versioning,
};

use crate::block::HashKey;
use crate::cluster::{NodeKey, NodeStatus, Roster};
use crate::health::{self, Health};
use crate::placement::Placement;
use crate::recovery::RecoveryPlan;
use crate::schedule::ScheduleReport;
use crate::settings::{AccessDocuments, SettingKind};
use crate::wire::{self, Conversation, DecodeError, Numbered};
use serde::{Deserialize, Serialize};

/// The largest object whose bytes are stored in its metadata row, in bytes. Each of these bytes is
/// written to the log as well.
pub const INLINE_BYTES_MAX: usize = 8 * 1024;
/// The longest wait of [`Operation::Health`] for other nodes, in milliseconds.
pub const HEALTH_WITHIN_MS: u64 = 1_500;
/// The longest object key in bytes (S3: 1,024 of UTF-8).
pub const KEY_BYTES_MAX: usize = 1_024;
/// The maximum number of parts of an upload, and the highest part number (S3).
pub const PARTS_MAX: u16 = 10_000;
/// The smallest part size in bytes, except for the last part (S3: 5 MiB).
pub const PART_BYTES_MIN: u64 = 5 * 1024 * 1024;
/// The maximum number of blocks of one object or part in one message: enough for 5 GiB in blocks of
/// 4 MiB, times two for parts of uneven size.
pub const BLOCKS_MAX: usize = 2_600;
/// The longest headers of an object in bytes: names and values of all standard and `x-amz-meta-*`
/// headers together.
pub const HEADERS_BYTES_MAX: usize = 12 * 1024;
/// The shortest validity of an invitation, in milliseconds.
pub const INVITATION_MS_MIN: u64 = 60 * 1_000;
/// The longest validity of an invitation, in milliseconds.
pub const INVITATION_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// The stored header with the storage class of an object. Absent for the default class.
pub const STORAGE_CLASS: &str = "x-amz-storage-class";
/// The stored header with the access control list of an object. Absent for full control by the
/// owner of the bucket. Clients never see it.
pub const ACCESS_LIST: &str = "x-trousseau-access-list";
/// The longest access control list in bytes: a hundred grants to keys of usual length.
pub const ACCESS_LIST_BYTES_MAX: usize = 6 * 1024;
/// The maximum number of entries of one page. A page may be shorter, because it must fit a message.
/// `next` says whether more entries follow.
pub const PAGE_MAX: u32 = 1_000;

/// How long a process holds a duty, in milliseconds.
pub const DUTY_MS: u64 = 15_000;
/// The longest name of a duty in bytes.
pub const DUTY_BYTES_MAX: usize = 128;
/// The longest note for the next holder of a duty in bytes.
pub const NOTE_BYTES_MAX: usize = 32 * 1024;
/// The prefix of the duty to deliver the events of a webhook. The name of the webhook follows.
pub const DELIVERY_DUTY: &str = "webhook ";

/// Marker of this conversation.
pub enum Metadata {}

impl Conversation for Metadata {
    type Call = Call;
    type Answer = Answer;
    const NAME: &'static str = "metadata";
    const NUMBER: u8 = 7;
    const VERSION: u8 = 10;
    const BATCHES: bool = true;
    const SCOPES: &'static [&'static str] = scope::ALL;
    fn is_in_scope(scope: &str, call: &Call) -> bool {
        call.operation.scopes().contains(&scope)
    }
    fn kind(call: &Call) -> &dyn std::fmt::Debug {
        match &call.operation {
            Operation::Change(change) => change,
            other => other,
        }
    }
    #[inline(never)]
    fn encode_call(call: &Numbered<&Call>) -> Result<Vec<u8>, DecodeError> {
        wire::encode::<Self>(call)
    }
    #[inline(never)]
    fn take_answer(bytes: &[u8]) -> Result<(Numbered<Answer>, &[u8]), DecodeError> {
        wire::take::<Self, _>(bytes)
    }
}

/// An operation, with the revision of the keys and buckets that the caller relied on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Call {
    /// The revision of the keys, rights and buckets with which the caller authorized this
    /// operation; 0 if it used none. If the revision is out of date, the operation has no effect
    /// and the answer is [`MetadataError::Stale`]. So a caller may cache credentials and never acts
    /// on a revoked right.
    pub revision: u64,
    /// The operation.
    pub operation: Operation,
}

impl From<Operation> for Call {
    /// A call that relies on no cached keys, rights or buckets.
    fn from(operation: Operation) -> Self {
        Self {
            revision: 0,
            operation,
        }
    }
}

/// The result, and the current revision of keys, rights and buckets.
#[derive(Debug, Serialize, Deserialize)]
pub struct Answer {
    /// Incremented by each change of a key, a right, a policy, a bucket or a bucket's setting.
    pub revision: u64,
    /// The result of the operation.
    pub result: Result<Reply, MetadataError>,
}

/// An operation of metadata. "Read" marks the operations without side effects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each change an allocation"
)]
pub enum Operation {
    /// Looks up the access key, the bucket with that name or alias, the key's rights on the bucket,
    /// and the policies that apply → [`Reply::Authorized`]. A missing key is an error, a missing
    /// bucket is not. Read.
    Authorize {
        /// The access key; `None` for an anonymous request, which has no rights.
        access_key: Option<String>,
        /// The bucket; `None` for operations without a bucket.
        bucket: Option<String>,
    },
    /// The policy of an access key → [`Reply::Setting`]. Read.
    GetKeyPolicy {
        /// The access key.
        access_key: String,
    },
    /// A setting of a bucket → [`Reply::Setting`]. Read.
    GetBucketSetting {
        /// The bucket.
        bucket: BucketId,
        /// The kind of setting.
        kind: SettingKind,
    },
    /// Access keys with their rights, ordered by id, starting after `after` → [`Reply::Keys`]. The
    /// secrets are left empty. Read.
    ListKeys {
        /// The last id of the previous page.
        after: Option<String>,
        /// At most [`PAGE_MAX`].
        limit: u32,
    },

    /// Creates a bucket. `owner` gets all rights. `BucketExists` if the name is taken.
    CreateBucket {
        /// The name, valid by S3's rules.
        name: String,
        /// An access key, or empty.
        owner: String,
        /// A new random key.
        hash_key: HashKey,
        /// Whether the bucket starts with versioning and object lock.
        locked: bool,
    },
    /// Removes an empty bucket without uploads: `BucketNotEmpty` otherwise.
    DeleteBucket {
        /// The bucket's name.
        name: String,
    },
    /// The buckets on which `access_key` has any right (all buckets for a root key or `None`),
    /// ordered by name, starting after `after` → [`Reply::Buckets`]. Read.
    ListBuckets {
        /// The access key.
        access_key: Option<String>,
        /// The last name of the previous page.
        after: Option<String>,
        /// At most [`PAGE_MAX`].
        limit: u32,
    },

    /// The object → [`Reply::Object`], or `NoSuchKey`, `NoSuchVersion`, `DeleteMarker`. Read.
    GetObject {
        /// The bucket.
        bucket: BucketId,
        /// The object's key.
        key: String,
        /// `None`: the current version.
        version: Option<VersionId>,
    },
    /// The blocks of one part of a completed upload → [`Reply::Part`]. Read.
    GetPart {
        /// The bucket.
        bucket: BucketId,
        /// As in [`Content::Parts`], or an upload in progress.
        upload: String,
        /// The part number.
        number: u16,
    },
    /// Keys in byte order, starting after `after` → [`Reply::Page`]. Read.
    ListObjects {
        /// The bucket.
        bucket: BucketId,
        /// Lists only keys with this prefix.
        prefix: String,
        /// Groups keys that have the same text between the prefix and this delimiter into one
        /// entry. Empty for none.
        delimiter: String,
        /// The position at which to continue.
        after: Option<After>,
        /// At most [`PAGE_MAX`].
        limit: u32,
    },
    /// The upload → [`Reply::Upload`], or `NoSuchUpload`. Read.
    GetUpload {
        /// The bucket.
        bucket: BucketId,
        /// The object's key.
        key: String,
        /// The upload's id.
        upload: String,
    },
    /// Uploads, ordered by key and then by time, starting after `after` → [`Reply::Uploads`]. Read.
    ListUploads {
        /// The bucket.
        bucket: BucketId,
        /// Lists only keys with this prefix.
        prefix: String,
        /// Key and upload of the last entry of the previous page. An empty upload skips all uploads
        /// of that key.
        after: Option<(String, String)>,
        /// At most [`PAGE_MAX`].
        limit: u32,
    },
    /// Parts of an upload, ordered by number, starting after `after`, without their blocks →
    /// [`Reply::Parts`]. Read.
    ListParts {
        /// The bucket.
        bucket: BucketId,
        /// The object's key.
        key: String,
        /// The upload's id.
        upload: String,
        /// The last number of the previous page; 0 to start.
        after: u16,
        /// At most [`PAGE_MAX`].
        limit: u32,
    },

    /// Versioning and object lock of a bucket → [`Reply::Versioning`]. Read.
    GetVersioning {
        /// The bucket.
        bucket: BucketId,
    },
    /// Changes a bucket's versioning. `WrongBucketState` if the bucket has an object lock and
    /// `versioning` is not `Enabled`. `Refused` for `Off`. Harmless to repeat.
    PutVersioning {
        /// The bucket's name.
        name: String,
        /// The new state.
        versioning: Versioning,
    },
    /// Keys in byte order, each with its versions from the newest to the oldest, starting after
    /// `after` → [`Reply::Versions`]. Read.
    ListVersions {
        /// The bucket.
        bucket: BucketId,
        /// Lists only keys with this prefix.
        prefix: String,
        /// Groups keys that have the same text between the prefix and this delimiter into one
        /// entry. Empty for none.
        delimiter: String,
        /// The position at which to continue.
        after: Option<AfterVersion>,
        /// At most [`PAGE_MAX`].
        limit: u32,
    },
    /// Parts of a completed upload, ordered by number, starting after `after`, without their blocks
    /// → [`Reply::ObjectParts`]. Read.
    ListObjectParts {
        /// The bucket.
        bucket: BucketId,
        /// As in [`Content::Parts`].
        upload: String,
        /// The last number of the previous page; 0 to start.
        after: u16,
        /// At most [`PAGE_MAX`].
        limit: u32,
    },
    /// The usage and quota of a bucket → [`Reply::Usage`]. Read.
    GetUsage {
        /// The bucket.
        bucket: BucketId,
    },

    /// The notification configuration of a bucket → [`Reply::Notification`]. Read.
    GetNotification {
        /// The bucket.
        bucket: BucketId,
    },
    /// The events that are queued for a webhook, from each shard the oldest first →
    /// [`Reply::Events`]. Read.
    NextEvents {
        /// The webhook's name.
        webhook: String,
    },
    /// Removes delivered events from the queues, together with the earlier events of the same
    /// shards. Harmless to repeat.
    ForgetEvents {
        /// The webhook's name.
        webhook: String,
        /// At most [`EVENTS_PAGE_MAX`].
        events: Vec<EventId>,
    },

    /// A change that one shard commits as one command.
    Change(Change),

    /// The layout: the storage nodes, the blocks that move, and the staged changes →
    /// [`Reply::Layout`]. `Refused` if the node is standalone. Read.
    Layout,
    /// The placement for the block-store of one node → [`Reply::Placement`]. Called by nodes that
    /// have no rows of shard 0. Read.
    PlacementOf {
        /// The key of the node.
        key: NodeKey,
    },
    /// Stages a change of the layout → [`Reply::Layout`]. Harmless to repeat.
    EditLayout(LayoutEdit),
    /// Applies the staged changes, so that blocks start to move → [`Reply::Layout`].
    /// `LayoutChanged` if the layout has changed since `version`. `Refused` with the reason if the
    /// new layout is impossible. If blocks are already moving, they move to the new layout instead.
    ApplyLayout {
        /// The version of the layout that the operator has reviewed.
        version: u64,
    },
    /// The members of the cluster → [`Reply::Roster`]. Read.
    Roster,
    /// Creates an invitation to the cluster, with this node as the contact → [`Reply::Invited`].
    /// `Refused` if other nodes cannot reach this one.
    Invite {
        /// The validity in milliseconds, from [`INVITATION_MS_MIN`] to [`INVITATION_MS_MAX`].
        for_ms: u64,
    },
    /// Removes or revokes a node → [`Reply::Roster`]. `NoSuchNode`. `Refused` for the last member,
    /// and for a node that is already revoked. Harmless to repeat.
    SetStanding {
        /// The key of the node.
        key: NodeKey,
        /// Any status except `Member`.
        standing: NodeStatus,
    },

    /// The state of the cluster, as far as this node can determine it within [`HEALTH_WITHIN_MS`] →
    /// [`Reply::Overview`]. Read.
    Health,
    /// The state of the shards, for the operator → [`Reply::Shards`]. Read.
    Shards,
    /// Runs the lifecycle rules now instead of at the next hour → [`Reply::Expired`] after one full
    /// run.
    RunLifecycle,
    /// Runs the sweep now instead of at the next hour → [`Reply::SweepDone`] after one full run.
    /// `grace_ms` is how long the sweep keeps unreferenced blocks of interrupted uploads.
    Sweep {
        /// In milliseconds.
        grace_ms: u64,
    },

    /// The placement of services on nodes, the drained nodes, and the progress of a rolling restart
    /// → [`Reply::Schedule`]. Read.
    Schedule,
    /// Starts or ends the draining of a node → [`Reply::Schedule`]. A drained node runs no placed
    /// service and leads no shard, as long as other nodes can. `NoSuchNode`. Harmless to repeat.
    Drain {
        /// The key of the node.
        key: NodeKey,
        /// True starts draining, false ends it.
        draining: bool,
    },
    /// Restarts the services of every node, zone by zone and node by node → [`Reply::Schedule`]. No
    /// effect if a rolling restart is in progress. `Refused` if it cannot begin safely.
    RestartRolling,

    /// As [`Operation::ListUploads`], with common prefixes → [`Reply::UploadEntries`]. Read.
    ListUploadEntries {
        /// The bucket.
        bucket: BucketId,
        /// Lists only keys with this prefix.
        prefix: String,
        /// Groups keys that have the same text between the prefix and this delimiter into one
        /// entry. Empty for none.
        delimiter: String,
        /// The position at which to continue.
        after: Option<AfterUpload>,
        /// At most [`PAGE_MAX`].
        limit: u32,
    },
    /// The keys of SSE-KMS → [`Reply::KmsKeys`]. Read.
    KmsKeys,
    /// Acquires or renews a duty, which only one process in the cluster holds at a time →
    /// [`Reply::Duty`]. The process holds it for [`DUTY_MS`] from the moment of this call. Harmless
    /// to repeat.
    TakeDuty {
        /// The name of the duty, at most [`DUTY_BYTES_MAX`].
        duty: String,
        /// Generated randomly by the process.
        holder: u64,
        /// Anything that the next holder needs, at most [`NOTE_BYTES_MAX`]. Empty: the note stays.
        note: String,
    },
    /// The duties that some process holds → [`Reply::Duties`]. Read.
    Duties,

    /// The snapshots of a bucket, the oldest first → [`Reply::Snapshots`]. Read.
    Snapshots {
        /// The bucket.
        bucket: BucketId,
    },
    /// The versions in a snapshot, in the order of [`Operation::ListVersions`], starting after
    /// `after` → [`Reply::StoredVersions`]. Read.
    SnapshotVersions {
        /// The bucket.
        bucket: BucketId,
        /// The number of the snapshot.
        snapshot: u64,
        /// The `next` of the previous page.
        after: Option<AfterVersion>,
    },
    /// Parts of an object in a snapshot → [`Reply::StoredParts`]. Read.
    SnapshotParts {
        /// The bucket.
        bucket: BucketId,
        /// The number of the snapshot.
        snapshot: u64,
        /// As in [`Content::Parts`].
        upload: String,
        /// As in [`Content::Parts`]. The snapshot may contain others, which the completion of the
        /// upload did not name.
        numbers: Vec<u16>,
    },
    /// Makes some of the objects that have changed since a snapshot current again, as they were
    /// then → [`Reply::Reverted`]. In a bucket with versions this creates new versions. Harmless to
    /// repeat.
    RevertBucket {
        /// The bucket.
        bucket: BucketId,
        /// The number of the snapshot.
        snapshot: u64,
        /// Reverts only keys with this prefix.
        prefix: String,
        /// The `next` of the previous reply.
        after: Option<String>,
    },
    /// When the last backups were completed → [`Reply::BackupTimes`]. Read.
    BackupTimes,
    /// An entry of the vault with its secret → [`Reply::VaultEntry`]. Read.
    VaultEntry {
        /// Its name.
        name: String,
    },
    /// The entries of the vault with a prefix, ordered by name and without their secrets →
    /// [`Reply::VaultEntries`]. Read.
    ListVault {
        /// The prefix.
        prefix: String,
        /// The `next` of the previous page.
        after: Option<String>,
        /// Only entries that are due before this time, in milliseconds since 1970.
        due_ms: Option<u64>,
    },
    /// As [`Operation::Health`], with the replication backlog and the damaged objects →
    /// [`Reply::Safety`]. Read.
    Safety,
    /// Continues from the surviving nodes after a majority is lost permanently →
    /// [`Reply::Recovery`]. `Refused` if a lost node responds, if a survivor does not, or if every
    /// shard has a quorum. Never forwarded. Harmless to repeat, which also completes an interrupted
    /// recovery.
    Recover {
        /// The names of the lost nodes.
        lost: Vec<String>,
        /// False: only returns the plan.
        confirmed: bool,
    },
    /// Sends a member one gossip announcement at a new address. Never forwarded. Harmless to
    /// repeat.
    Contact {
        /// The key of the member.
        key: NodeKey,
        /// `ip:port` of its gossip.
        address: String,
    },
    /// The multipart uploads in progress in a bucket → [`Reply::UploadUsage`]. Read. Since release
    /// 0.3.
    GetUploadUsage {
        /// The bucket.
        bucket: BucketId,
    },
    /// The policies of buckets and access keys in this node's copy of the registry, which may be
    /// out of date → [`Reply::Policies`]. Read.
    ListPolicies {
        /// The `next` of the previous page.
        after: Option<PolicyHolder>,
    },
    /// The clocks of this node and of the others → [`Reply::Clocks`]. Read.
    Clocks,
    /// Accepts the time that this node's clock shows → [`Reply::Clocks`] as they were before.
    /// `Refused` if the time is impossible. Harmless to repeat.
    AcceptClock {
        /// Whether the node was switched off for the time that the clock is ahead. Only then does
        /// this time count for the age of objects.
        is_downtime: bool,
    },
}

/// The result of an [`Operation`] that succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Done, without a result.
    Done,
    /// To [`Operation::Authorize`].
    Authorized {
        /// The access key with its secret; `None` for an anonymous request.
        key: Option<AccessKey>,
        /// The bucket, if it exists.
        bucket: Option<Bucket>,
        /// The key's rights on the bucket. A root key has all.
        rights: Rights,
        /// The policies and settings that also decide about access.
        documents: AccessDocuments,
    },
    /// To [`Operation::PlacementOf`]; `None` before the first layout.
    Placement(Option<Placement>),
    /// To [`Operation::Layout`], [`Operation::EditLayout`] and [`Operation::ApplyLayout`].
    Layout(LayoutReport),
    /// To [`Operation::Schedule`], [`Operation::Drain`] and [`Operation::RestartRolling`].
    Schedule(ScheduleReport),
    /// To [`Operation::GetBucketSetting`] and [`Operation::GetKeyPolicy`]; `None` if it is not set.
    Setting(#[serde(with = "crate::bytes::optional")] Option<Vec<u8>>),
    /// To [`Change::FirstKey`] and [`Change::CreateKey`].
    Key(AccessKey),
    /// To [`Operation::ListKeys`].
    Keys {
        /// Ordered by id. Each key comes with its rights by bucket name.
        keys: Vec<(AccessKey, Vec<(String, Rights)>)>,
        /// More follow.
        more: bool,
    },
    /// To [`Operation::CreateBucket`].
    Bucket(Bucket),
    /// To [`Operation::ListBuckets`], ordered by name.
    Buckets {
        /// The buckets with their usage.
        buckets: Vec<(Bucket, BucketUsage)>,
        /// More follow.
        more: bool,
    },
    /// To [`Operation::GetObject`].
    Object(Object),
    /// To [`Operation::GetPart`].
    Part(Part),
    /// To writes of objects and parts: puts, copies, renames and completed uploads.
    Written {
        /// Without quotes.
        etag: String,
        /// Milliseconds since 1970.
        modified_ms: u64,
        /// The size of the whole object in bytes.
        size: u64,
        /// The version that was created; `None` in a bucket without versions.
        version: Option<VersionId>,
    },
    /// To [`Change::DeleteObject`].
    Deleted {
        /// The version that was removed, or the delete marker that was created; `None` in a bucket
        /// without versions.
        version: Option<VersionId>,
        /// Whether that version is a delete marker.
        marker: bool,
    },
    /// To [`Operation::ListObjects`].
    Page {
        /// Objects and common prefixes in byte order.
        entries: Entries,
        /// The position at which to continue, if more entries follow.
        next: Option<After>,
    },
    /// To [`Operation::GetUpload`].
    Upload(Upload),
    /// To [`Operation::ListUploads`].
    Uploads {
        /// In order.
        uploads: Vec<Upload>,
        /// More follow.
        more: bool,
    },
    /// To [`Operation::ListParts`].
    Parts {
        /// The upload itself.
        upload: Upload,
        /// Ordered by number, without their blocks.
        parts: Vec<(u16, Part)>,
        /// More follow.
        more: bool,
    },
    /// To [`Operation::GetVersioning`].
    Versioning {
        /// The state for future writes.
        versioning: Versioning,
        /// The object lock, if the bucket has one.
        lock: Option<ObjectLock>,
    },
    /// To [`Change::ChangeAttributes`].
    Changed {
        /// The version that was changed.
        version: VersionId,
    },
    /// To [`Operation::ListVersions`].
    Versions {
        /// Versions and common prefixes, ordered by key.
        entries: Vec<VersionEntry>,
        /// The position at which to continue, if more entries follow.
        next: Option<AfterVersion>,
    },
    /// To [`Operation::ListObjectParts`].
    ObjectParts {
        /// Ordered by number, without their blocks.
        parts: Vec<(u16, Part)>,
        /// More follow.
        more: bool,
    },
    /// To [`Operation::GetUsage`].
    Usage(BucketUsage),
    /// To [`Operation::GetNotification`].
    Notification(Notification),
    /// To [`Operation::NextEvents`].
    Events {
        /// At most [`EVENTS_PAGE_MAX`].
        events: Vec<(EventId, Event)>,
        /// The number of events that were dropped since the queues were created, because a queue
        /// was full ([`EVENTS_WAITING_MAX`]).
        lost: u64,
    },
    /// To [`Operation::Roster`]; `None` before the cluster is created, which happens soon after the
    /// first start.
    Roster(Option<Roster>),
    /// To [`Operation::Invite`].
    Invited {
        /// The token for the new node ([`crate::token::Token`]). The cluster stores only a hash.
        token: String,
        /// When it expires, in milliseconds since 1970.
        expires_ms: u64,
    },
    /// The reply of the first release to [`Operation::Health`].
    Health(Box<health::first::Health>),
    /// To [`Operation::Shards`].
    Shards(Vec<Shard>),
    /// To [`Operation::RunLifecycle`].
    Expired {
        /// The number of rows checked.
        looked: u64,
        /// The number of versions, delete markers and uploads removed.
        removed: u64,
    },
    /// The reply of the first release to [`Operation::Sweep`]: [`Reply::SweepDone`] without the
    /// kept blocks.
    Swept {
        /// The number of blocks checked.
        seen: u64,
        /// The number of blocks removed.
        removed: u64,
    },
    /// To [`Operation::Sweep`].
    SweepDone {
        /// The number of blocks checked.
        seen: u64,
        /// The number of blocks removed.
        removed: u64,
        /// The number of unreferenced blocks that the sweep kept, because readers or uploads may
        /// still need them.
        waiting: u64,
        /// The time from which a sweep will remove all of these, in milliseconds since 1970; 0 if
        /// there are none.
        until_ms: u64,
    },
    /// To [`Operation::ListUploadEntries`].
    UploadEntries {
        /// In order.
        entries: Vec<UploadEntry>,
        /// More follow.
        more: bool,
    },
    /// To [`Operation::Health`].
    Overview(Box<Health>),
    /// To [`Operation::ListObjects`] and [`Operation::ListVersions`], if some of the objects have a
    /// storage class. Nodes of the first release get only `page`.
    InClasses {
        /// [`Reply::Page`] or [`Reply::Versions`].
        page: Box<Reply>,
        /// The storage classes by the index of the entry, in order.
        classes: Vec<(u32, String)>,
    },
    /// To [`Operation::KmsKeys`].
    KmsKeys(Vec<KmsKey>),
    /// To [`Operation::TakeDuty`].
    Duty {
        /// Whether the caller holds the duty.
        held: bool,
        /// The last note of a holder.
        note: String,
    },
    /// To [`Operation::Duties`]: their names in order.
    Duties(Vec<String>),
    /// To [`Operation::Snapshots`].
    Snapshots(Vec<Snapshot>),
    /// To [`Change::TakeSnapshot`].
    Snapshot(Snapshot),
    /// To [`Operation::SnapshotVersions`].
    StoredVersions {
        /// At least one, unless there are no more.
        versions: Vec<StoredVersion>,
        /// The position at which to continue, if more entries follow.
        next: Option<AfterVersion>,
    },
    /// To [`Operation::SnapshotParts`].
    StoredParts {
        /// The first ones of those asked for, with their blocks: at least one, and as many as the
        /// message has room for.
        parts: Vec<(u16, Part)>,
    },
    /// To [`Operation::RevertBucket`].
    Reverted {
        /// The number of keys that have changed.
        changed: u64,
        /// The position at which to continue, if more keys follow.
        next: Option<String>,
    },
    /// To [`Operation::BackupTimes`]; `None` if there was none.
    BackupTimes(Option<BackupTimes>),
    /// To [`Operation::VaultEntry`]; `None` if there is none.
    VaultEntry(Option<VaultEntry>),
    /// To [`Operation::ListVault`].
    VaultEntries {
        /// At least one, unless there are no more.
        entries: Vec<VaultEntry>,
        /// The position at which to continue, if more entries follow.
        next: Option<String>,
    },
    /// To [`Operation::Safety`].
    Safety(Box<health::Safety>),
    /// To [`Operation::Recover`].
    Recovery(Box<RecoveryPlan>),
    /// To [`Operation::GetUploadUsage`].
    UploadUsage {
        /// The number of uploads.
        uploads: u64,
        /// The size of their parts in bytes.
        bytes: u64,
    },
    /// To [`Operation::ListPolicies`].
    Policies {
        /// The revision of the registry that was read.
        revision: u64,
        /// The documents. A page can be empty although more follow.
        policies: Vec<(PolicyHolder, String)>,
        /// The position at which to continue, if more may follow.
        next: Option<PolicyHolder>,
    },
    /// To [`Operation::Clocks`] and [`Operation::AcceptClock`]: by the name of the node, this node
    /// first.
    Clocks(Vec<(String, ClockReport)>),
}

impl Reply {
    /// The reply to a listing, and the storage classes of its entries.
    pub fn without_classes(self) -> (Self, Vec<(u32, String)>) {
        match self {
            Self::InClasses { page, classes } => (*page, classes),
            page => (page, Vec::new()),
        }
    }

    /// The reverse of [`Reply::without_classes`].
    pub fn in_classes(self, classes: Vec<(u32, String)>) -> Self {
        match classes.is_empty() {
            true => self,
            false => Self::InClasses {
                page: Box::new(self),
                classes,
            },
        }
    }
}

/// The value of a header that is stored with an object or an upload.
pub fn stored_header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let found = headers.iter().find(|(other, _)| other == name);
    found.map(|(_, value)| value.as_str())
}

/// One Raft group on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The shard's number. Shard 0 also holds keys and buckets.
    pub number: u32,
    /// Whether this node leads it.
    pub leader: bool,
    /// Raft's term.
    pub term: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// Voters' names.
    pub voters: Vec<String>,
}
