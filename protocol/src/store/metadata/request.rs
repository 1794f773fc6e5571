//! The metadata calls, each with its reply type. Every variant of [`Operation`] and of [`Change`]
//! is also a struct in this module, which callers send as a [`Request`](super::Request).
//!
//! The order of the variants is the wire format: add new ones at the end.

pub use super::changes::*;
pub use super::user_calls::*;

use super::pairing::requests;
use super::reply::{self, WithClasses};
use super::{
    After, AfterUpload, AfterVersion, Bucket, BucketId, BucketUsage, ClockReport, EventId, KmsKey,
    LayoutEdit, LayoutReport, Notification, Object, Part, PolicyHolder, Shard, Snapshot, Upload,
    VersionId, Versioning,
};
use crate::block::HashKey;
use crate::bucket_settings::SettingKind;
use crate::cluster::{self, NodeKey, NodeStatus};
use crate::health;
use crate::placement::Placement;
use crate::recovery::RecoveryPlan;
use crate::schedule::ScheduleReport;
use serde::{Deserialize, Serialize};

requests!(
    /// A metadata operation. "Read" marks the operations without side effects.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    #[expect(
        clippy::large_enum_variant,
        reason = "a box would cost each change an allocation"
    )]
    pub enum Operation {
        /// Looks up the access key, the bucket with that name or alias, the key's rights on the
        /// bucket, and the policies that apply. A missing key is an error, a missing bucket is not.
        /// An expired key and the key of a suspended user count as missing. Read.
        #[reply(super::Authorization)]
        Authorize {
            /// The access key; `None` for an anonymous request, which has no rights.
            access_key: Option<String>,
            /// The bucket; `None` for operations without a bucket.
            bucket: Option<String>,
        },
        /// The policy of an access key. Read.
        #[reply(Option<Vec<u8>>)]
        GetKeyPolicy {
            /// The access key.
            access_key: String,
        },
        /// A setting of a bucket. Read.
        #[reply(Option<Vec<u8>>)]
        GetBucketSetting {
            /// The bucket.
            bucket: BucketId,
            /// The kind of setting.
            kind: SettingKind,
        },
        /// Access keys with their rights, ordered by id, starting after `after`. The secrets are
        /// left empty. Read.
        #[reply(reply::Keys)]
        ListKeys {
            /// The last id of the previous page.
            after: Option<String>,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },

        /// Creates a bucket. `owner` gets all rights. `BucketExists` if the name is taken.
        #[reply(Bucket)]
        CreateBucket {
            /// The name, valid by S3's rules.
            name: String,
            /// An access key, a [`user_id`](super::user_id), or empty.
            owner: String,
            /// A new random key.
            hash_key: HashKey,
            /// Whether the bucket starts with versioning and object lock.
            locked: bool,
        },
        /// Removes an empty bucket without uploads: `BucketNotEmpty` otherwise.
        #[reply(())]
        DeleteBucket {
            /// The bucket's name.
            name: String,
        },
        /// The buckets on which `access_key` has any right (all buckets for a root key or `None`),
        /// ordered by name, starting after `after`. Their usage is left empty, except for nodes
        /// before release 0.4: see [`GetBucketStates`]. Read.
        #[reply(reply::Buckets)]
        ListBuckets {
            /// The access key.
            access_key: Option<String>,
            /// The last name of the previous page.
            after: Option<String>,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },

        /// The object, or `NoSuchKey`, `NoSuchVersion`, `DeleteMarker`. Read.
        #[reply(Object)]
        GetObject {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// `None`: the current version.
            version: Option<VersionId>,
        },
        /// The blocks of one part of a completed upload. Read.
        #[reply(Part)]
        GetPart {
            /// The bucket.
            bucket: BucketId,
            /// As in [`Content::Parts`](super::Content::Parts), or an upload in progress.
            upload: String,
            /// The part number.
            number: u16,
        },
        /// Keys in byte order, starting after `after`. Read.
        #[reply(WithClasses<reply::Page>)]
        ListObjects {
            /// The bucket.
            bucket: BucketId,
            /// Lists only keys with this prefix.
            prefix: String,
            /// Groups keys into common prefixes at this delimiter. Empty for none.
            delimiter: String,
            /// The position at which to continue.
            after: Option<After>,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },
        /// The upload, or `NoSuchUpload`. Read.
        #[reply(Upload)]
        GetUpload {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// The upload's id.
            upload: String,
        },
        /// Uploads, ordered by key and then by time, starting after `after`. Read.
        #[reply(reply::Uploads)]
        ListUploads {
            /// The bucket.
            bucket: BucketId,
            /// Lists only keys with this prefix.
            prefix: String,
            /// Key and upload of the last entry of the previous page. An empty upload skips all
            /// uploads of that key.
            after: Option<(String, String)>,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },
        /// Parts of an upload, ordered by number, starting after `after`, without their blocks.
        /// Read.
        #[reply(reply::Parts)]
        ListParts {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// The upload's id.
            upload: String,
            /// The last number of the previous page; 0 to start.
            after: u16,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },

        /// Versioning and object lock of a bucket. Read.
        #[reply(reply::Versioning)]
        GetVersioning {
            /// The bucket.
            bucket: BucketId,
        },
        /// Changes a bucket's versioning. `WrongBucketState` if the bucket has an object lock and
        /// `versioning` is not `Enabled`. `Refused` for `Off`. Harmless to repeat.
        #[reply(())]
        PutVersioning {
            /// The bucket's name.
            name: String,
            /// The new state.
            versioning: Versioning,
        },
        /// Keys in byte order, each with its versions from the newest to the oldest, starting after
        /// `after`. Read.
        #[reply(WithClasses<reply::Versions>)]
        ListVersions {
            /// The bucket.
            bucket: BucketId,
            /// Lists only keys with this prefix.
            prefix: String,
            /// Groups keys into common prefixes at this delimiter. Empty for none.
            delimiter: String,
            /// The position at which to continue.
            after: Option<AfterVersion>,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },
        /// Parts of a completed upload, ordered by number, starting after `after`, without their
        /// blocks. Read.
        #[reply(reply::ObjectParts)]
        ListObjectParts {
            /// The bucket.
            bucket: BucketId,
            /// As in [`Content::Parts`](super::Content::Parts).
            upload: String,
            /// The last number of the previous page; 0 to start.
            after: u16,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },
        /// The usage and quota of a bucket. Read.
        #[reply(BucketUsage)]
        GetUsage {
            /// The bucket.
            bucket: BucketId,
        },

        /// The notification configuration of a bucket. Read.
        #[reply(Notification)]
        GetNotification {
            /// The bucket.
            bucket: BucketId,
        },
        /// The events that are queued for a webhook, oldest first within each shard. Read.
        #[reply(reply::Events)]
        NextEvents {
            /// The webhook's name.
            webhook: String,
        },
        /// Removes delivered events from the queues, together with the earlier events of the same
        /// shards. Harmless to repeat.
        #[reply(())]
        ForgetEvents {
            /// The webhook's name.
            webhook: String,
            /// At most [`EVENTS_PAGE_MAX`](super::EVENTS_PAGE_MAX).
            events: Vec<EventId>,
        },

        /// A change that one shard commits as one command.
        Change(Change),

        /// The layout: the storage nodes, any rebalance in progress, and the staged changes.
        /// `Refused` if the node is standalone. Read.
        #[reply(LayoutReport)]
        Layout,
        /// The placement for the block-store of one node. Called by nodes that have no replica of
        /// shard 0. Read.
        #[reply(Option<Placement>)]
        PlacementOf {
            /// The key of the node.
            key: NodeKey,
        },
        /// Stages a change of the layout. Harmless to repeat.
        #[reply(LayoutReport)]
        EditLayout(LayoutEdit),
        /// Applies the staged changes, so that blocks start to move. `LayoutChanged` if the layout
        /// has changed since `version`. `Refused` with the reason if the new layout is impossible.
        /// If blocks are already moving, they move to the new layout instead.
        #[reply(LayoutReport)]
        ApplyLayout {
            /// The version of the layout that the operator has reviewed.
            version: u64,
        },
        /// The members of the cluster. Read.
        #[reply(Option<cluster::Roster>)]
        Roster,
        /// Creates an invitation to the cluster, with this node as the contact. `Refused` if other
        /// nodes cannot reach this one.
        #[reply(reply::Invited)]
        Invite {
            /// The validity in milliseconds, from [`INVITATION_MS_MIN`](super::INVITATION_MS_MIN)
            /// to [`INVITATION_MS_MAX`](super::INVITATION_MS_MAX).
            for_ms: u64,
        },
        /// Removes or revokes a node. `NoSuchNode`. `Refused` for the last member, and for a node
        /// that is already revoked. Harmless to repeat.
        #[reply(Option<cluster::Roster>)]
        SetStanding {
            /// The key of the node.
            key: NodeKey,
            /// Any status except `Member`.
            standing: NodeStatus,
        },

        /// The state of the cluster, as far as this node can determine it within
        /// [`HEALTH_TIMEOUT_MS`](super::HEALTH_TIMEOUT_MS). Read.
        #[reply(Box<health::Health>)]
        Health,
        /// The state of the shards, for the operator. Read.
        #[reply(Vec<Shard>)]
        Shards,
        /// Runs the lifecycle rules now instead of at the next hour, and replies after one full
        /// run.
        #[reply(reply::Expired)]
        RunLifecycle,
        /// Sweeps all blocks of this node now, and replies at the end.
        /// `grace_ms` is how long the sweep keeps unreferenced blocks of interrupted uploads.
        #[reply(reply::SweepDone)]
        Sweep {
            /// The grace period in milliseconds.
            grace_ms: u64,
        },

        /// The placement of services on nodes, the drained nodes, and the progress of a rolling
        /// restart. Read.
        #[reply(ScheduleReport)]
        Schedule,
        /// Starts or ends the draining of a node. A drained node runs no placed service and leads
        /// no shard, as long as other nodes can. `NoSuchNode`. Harmless to repeat.
        #[reply(ScheduleReport)]
        Drain {
            /// The key of the node.
            key: NodeKey,
            /// True starts draining, false ends it.
            draining: bool,
        },
        /// Restarts the services of every node, zone by zone and node by node. No effect if a
        /// rolling restart is in progress. `Refused` if it cannot begin safely.
        #[reply(ScheduleReport)]
        RestartRolling,

        /// Like [`ListUploads`], with common prefixes. Read.
        #[reply(reply::UploadEntries)]
        ListUploadEntries {
            /// The bucket.
            bucket: BucketId,
            /// Lists only keys with this prefix.
            prefix: String,
            /// Groups keys into common prefixes at this delimiter. Empty for none.
            delimiter: String,
            /// The position at which to continue.
            after: Option<AfterUpload>,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },
        /// The keys of SSE-KMS. Read.
        #[reply(Vec<KmsKey>)]
        KmsKeys,
        /// Acquires or renews the lease on a duty (a cluster-wide singleton task). The lease lasts
        /// for [`DUTY_MS`](super::DUTY_MS) from the moment of this call. Harmless to repeat.
        #[reply(reply::Duty)]
        TakeDuty {
            /// The name of the duty, at most [`DUTY_BYTES_MAX`](super::DUTY_BYTES_MAX).
            duty: String,
            /// Generated randomly by the process.
            holder: u64,
            /// Anything that the next holder needs, at most
            /// [`NOTE_BYTES_MAX`](super::NOTE_BYTES_MAX). If empty, the previous note is kept.
            note: String,
        },
        /// The duties that are currently held. Read.
        #[reply(Vec<String>)]
        Duties,

        /// The snapshots of a bucket, the oldest first. Read.
        #[reply(Vec<Snapshot>)]
        Snapshots {
            /// The bucket.
            bucket: BucketId,
        },
        /// The versions in a snapshot, in the order of [`ListVersions`], starting after `after`.
        /// Read.
        #[reply(reply::StoredVersions)]
        SnapshotVersions {
            /// The bucket.
            bucket: BucketId,
            /// The number of the snapshot.
            snapshot: u64,
            /// The `next` of the previous page.
            after: Option<AfterVersion>,
        },
        /// Parts of an object in a snapshot. Read.
        #[reply(reply::StoredParts)]
        SnapshotParts {
            /// The bucket.
            bucket: BucketId,
            /// The number of the snapshot.
            snapshot: u64,
            /// As in [`Content::Parts`](super::Content::Parts).
            upload: String,
            /// As in [`Content::Parts`](super::Content::Parts). The snapshot may contain other
            /// parts, which CompleteMultipartUpload did not list.
            numbers: Vec<u16>,
        },
        /// Reverts one batch of the objects that have changed since a snapshot. In a bucket with
        /// versions this creates new versions. Harmless to repeat.
        #[reply(reply::Reverted)]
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
        /// When the last backups were completed. Read.
        #[reply(Option<super::BackupTimes>)]
        BackupTimes,
        /// An entry of the vault with its secret. Read.
        #[reply(Option<super::VaultEntry>)]
        VaultEntry {
            /// Its name.
            name: String,
        },
        /// The entries of the vault with a prefix, ordered by name and without their secrets. Read.
        #[reply(reply::VaultEntries)]
        ListVault {
            /// The prefix.
            prefix: String,
            /// The `next` of the previous page.
            after: Option<String>,
            /// Only entries that are due before this time, in milliseconds since 1970.
            due_ms: Option<u64>,
        },
        /// Like [`Health`], but with the replication backlog and the damaged objects. Read.
        #[reply(Box<health::Safety>)]
        Safety,
        /// Continues from the surviving nodes after a majority is lost permanently. `Refused` if a
        /// lost node responds, if a survivor is unreachable, or if every shard has a quorum. Never
        /// forwarded. Harmless to repeat, which also completes an interrupted recovery.
        #[reply(Box<RecoveryPlan>)]
        Recover {
            /// The names of the lost nodes.
            lost: Vec<String>,
            /// False: only returns the plan.
            confirmed: bool,
        },
        /// Sends a member one gossip announcement at a new address. Never forwarded. Harmless to
        /// repeat.
        #[reply(())]
        Contact {
            /// The key of the member.
            key: NodeKey,
            /// Its gossip address, as `ip:port`.
            address: String,
        },
        /// The multipart uploads in progress in a bucket. Read. Since release 0.3.
        #[reply(reply::UploadUsage)]
        GetUploadUsage {
            /// The bucket.
            bucket: BucketId,
        },
        /// The policies of buckets and access keys in this node's copy of the registry, which may
        /// be out of date. Read.
        #[reply(reply::Policies)]
        ListPolicies {
            /// The `next` of the previous page.
            after: Option<PolicyHolder>,
        },
        /// The clocks of this node and of the others. Read.
        #[reply(Vec<(String, ClockReport)>)]
        Clocks,
        /// Accepts this node's system time as correct, and returns the previous clock reports.
        /// `Refused` if the time is impossible. Harmless to repeat.
        #[reply(Vec<(String, ClockReport)>)]
        AcceptClock {
            /// Whether the clock jumped forward because the node was powered off. Only then does
            /// the jump count towards the age of objects.
            is_downtime: bool,
        },
        /// The volume of the calling service. Never forwarded. Read.
        #[reply(crate::volumes::VolumeAccess)]
        OpenVolume,
        /// The state of the replicated applications. Read. Since release 0.3.
        #[reply(Vec<crate::applications::ApplicationStatus>)]
        Applications,
        /// Begins to move a replicated application. `Refused` if the node cannot run it. Harmless
        /// to repeat. Since release 0.3.
        #[reply(())]
        MoveApplication {
            /// The application.
            name: String,
            /// The key of the destination node.
            key: NodeKey,
        },
        /// The origin of each of these keys of a bucket that is being imported. Read. Since release
        /// 0.3.
        #[reply(Vec<crate::import::Origin>)]
        GetOrigins {
            /// The bucket.
            bucket: BucketId,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            keys: Vec<String>,
            /// Whether the keys are prefixes. A prefix's origin is `Client` if an origin is
            /// recorded for any key that begins with it.
            are_prefixes: bool,
        },
        /// A read of users or groups. Since release 0.3.
        ReadUsers(UserRead),
        /// A change of users or groups. Since release 0.3.
        ChangeUsers(UserChange),
        /// When the objects of a bucket last changed. Read. Since release 0.3.
        #[reply(reply::LastChange)]
        GetLastChange {
            /// The bucket.
            bucket: BucketId,
        },
        /// Records that these keys are in use now. Changes no shard, and needs no quorum. Harmless
        /// to repeat.
        #[reply(())]
        NoteKeyUses {
            /// At most [`KEY_USES_PAGE_MAX`](super::KEY_USES_PAGE_MAX).
            access_keys: Vec<String>,
        },
        /// When these keys were last used, according to all reachable nodes. Read.
        #[reply(reply::KeyUses)]
        GetKeyUses {
            /// At most [`KEY_USES_PAGE_MAX`](super::KEY_USES_PAGE_MAX).
            access_keys: Vec<String>,
        },
        /// What these buckets together add to a user's quota. Harmless to repeat. Since release
        /// 0.3.
        #[reply(super::Footprint)]
        GetFootprint {
            /// At most twice [`USER_BUCKETS_MAX`](super::USER_BUCKETS_MAX).
            buckets: Vec<BucketId>,
        },
        /// How many reads this node has answered under a read lease. Never forwarded. Read.
        #[reply(reply::LeasedReads)]
        CountLeasedReads,
        /// The state of each of these buckets, in order; `None` for a deleted one. Read.
        #[reply(Vec<Option<super::BucketState>>)]
        GetBucketStates {
            /// At most [`PAGE_MAX`](super::PAGE_MAX), of any shards.
            buckets: Vec<BucketId>,
            /// What else to read.
            detail: super::StateDetail,
        },
        /// The usage of all buckets together; `None` until all members run release 0.4. Read.
        #[reply(Option<super::Totals>)]
        GetTotals {
            /// Counts only the buckets of this shard.
            shard: Option<u16>,
        },
        /// The keys that have changed since a position in a bucket's journal. `PreconditionFailed`
        /// if the journal does not have this position. Read. Since release 0.4.
        #[reply(reply::ChangedKeys)]
        ReadJournal {
            /// The bucket.
            bucket: BucketId,
            /// An earlier end of the journal, or the `next` of the previous page.
            since: super::JournalPosition,
        },
        /// Like [`SnapshotVersions`], for some keys. Read. Since release 0.4.
        #[reply(reply::StoredVersions)]
        SnapshotKeys {
            /// The bucket.
            bucket: BucketId,
            /// The number of the snapshot.
            snapshot: u64,
            /// In order; at most [`SNAPSHOT_KEYS_MAX`](super::SNAPSHOT_KEYS_MAX).
            keys: Vec<String>,
            /// The `next` of the previous page.
            after: Option<AfterVersion>,
        },
        /// How far the replicas of this node and of some others are behind. Needs no quorum. Never
        /// forwarded. Read.
        #[reply(Vec<crate::backlog::ReplicaProgress>)]
        GetReplicaProgress {
            /// The numbers of the other nodes. Those that do not respond are left out.
            others: Vec<u64>,
        },
        /// Like [`Operation::Sweep`], but checks only the blocks that the hourly pass would. Never
        /// forwarded.
        #[reply(reply::SweepDone)]
        SweepRecent {
            /// The grace period in milliseconds.
            grace_ms: u64,
        },
        /// Those of these buckets that hold functions, and have schedules or waiting events. The
        /// buckets of a shard that does not respond are left out. `None` until all members run
        /// release 0.4. Read.
        #[reply(Option<Vec<(BucketId, super::TriggerState)>>)]
        GetTriggerStates {
            /// At most [`PAGE_MAX`](super::PAGE_MAX), of any shards.
            buckets: Vec<BucketId>,
        },
        /// The policies of the buckets that are not web sites. Until all members run release 0.4,
        /// the same as [`ListPolicies`]. Read.
        #[reply(reply::Policies)]
        ListNonSitePolicies {
            /// The `next` of the previous page.
            after: Option<PolicyHolder>,
        },
        /// `Refused` unless all members are known to run this release or a later one. Never
        /// forwarded. Read.
        #[reply(())]
        RequireRelease {
            /// A constant of [`crate::release`].
            release: u32,
        },
        /// `Full` if full disks keep every node from storing some blocks. Asks all nodes. Never
        /// forwarded. Read.
        #[reply(())]
        RequireSpace,
        /// Those versions of one page that a retention or a legal hold protects. Never forwarded.
        /// Read.
        #[reply(reply::Versions)]
        ListLockedVersions {
            /// The bucket.
            bucket: BucketId,
            /// The `next` of the previous page.
            after: Option<AfterVersion>,
        },
        /// Deletes the first few hundred versions and uploads of a bucket. `Locked` if one is
        /// protected. Never forwarded. Harmless to repeat.
        #[reply(())]
        EmptyBucket {
            /// The bucket's name.
            name: String,
            /// `Refused` unless this user owns the bucket, and is suspended.
            user: String,
        },
        /// The sites that require a login. The text of each lists the existing groups that it
        /// admits, separated by commas. Until all members run release 0.4, this node's copy of the
        /// registry answers; `Unavailable` without a current copy. Read.
        #[reply(reply::Policies)]
        ListSiteLogins {
            /// The `next` of the previous page.
            after: Option<PolicyHolder>,
        },
        /// The node that the scheduler would choose for a replicated application if it ran nowhere.
        /// Read. Since release 0.4.
        #[reply(reply::Destination)]
        GetDestination {
            /// The application.
            name: String,
            /// The applications that move afterwards. They count as running nowhere, too.
            pending: Vec<String>,
            /// The nodes that are not downloading the applications that they have not installed.
            failed_nodes: Vec<NodeKey>,
        },
        /// Several reads of the registry. Answers at least the first; the caller sends the
        /// unanswered ones again. Read.
        #[reply(reply::Lookups)]
        LookUp {
            /// At most [`LOOKUPS_MAX`](super::LOOKUPS_MAX).
            lookups: Vec<super::Lookup>,
        },
        /// Tells whether the entries under [`crate::volumes::VAULT_PREFIX`] have changed, without
        /// listing them. Read.
        #[reply(reply::ApplicationRevisions)]
        SumApplicationRevisions,
        /// Like `GetObject`, but the reply's content is empty and must be ignored. Read. Since
        /// release 0.4; an earlier node is sent `GetObject`.
        #[reply(Object)]
        HeadObject {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// `None`: the current version.
            version: Option<VersionId>,
        },
    }
);

impl Operation {
    /// The bucket that the operation names by its ID, if there is exactly one.
    pub fn bucket(&self) -> Option<BucketId> {
        match self {
            Self::GetBucketSetting { bucket, .. }
            | Self::Change(super::Change::SetBucketSetting { bucket, .. })
            | Self::GetObject { bucket, .. }
            | Self::HeadObject { bucket, .. }
            | Self::GetPart { bucket, .. }
            | Self::GetVersioning { bucket }
            | Self::GetNotification { bucket }
            | Self::GetUsage { bucket }
            | Self::GetUploadUsage { bucket }
            | Self::GetLastChange { bucket }
            | Self::GetOrigins { bucket, .. }
            | Self::ListVersions { bucket, .. }
            | Self::ListObjectParts { bucket, .. }
            | Self::ListObjects { bucket, .. }
            | Self::GetUpload { bucket, .. }
            | Self::ListUploads { bucket, .. }
            | Self::ListUploadEntries { bucket, .. }
            | Self::ListParts { bucket, .. }
            | Self::Snapshots { bucket }
            | Self::SnapshotVersions { bucket, .. }
            | Self::SnapshotKeys { bucket, .. }
            | Self::ReadJournal { bucket, .. }
            | Self::SnapshotParts { bucket, .. }
            | Self::RevertBucket { bucket, .. }
            | Self::ListLockedVersions { bucket, .. } => Some(*bucket),
            Self::Change(change) => change.bucket(),
            _ => None,
        }
    }
}
