//! The replies to metadata calls. Every variant of [`Reply`] with named fields is also a struct in
//! this module. The order of the variants is the wire format: add new ones at the end.

use super::pairing::{FromReply, replies};
use super::{
    AccessKey, After, AfterVersion, BackupTimes, Bucket, BucketUsage, ClockReport, Entries, Event,
    EventId, KmsKey, LayoutReport, Notification, Object, ObjectLock, Part, PolicyHolder, Rights,
    Snapshot, StoredVersion, Upload, UploadEntry, VaultEntry, VersionEntry, VersionId,
};
use crate::bucket_settings::AccessDocuments;
use crate::cluster::Roster;
use crate::health::{self, Health};
use crate::placement::Placement;
use crate::recovery::RecoveryPlan;
use crate::schedule::ScheduleReport;
use serde::{Deserialize, Serialize};

replies!(
    /// The result of an [`Operation`](super::Operation) that succeeded.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Reply {
        /// Done, without a result.
        Done,
        /// An access key, a bucket, and everything that controls access.
        Authorized {
            /// The access key with its secret; `None` for an anonymous request.
            key: Option<AccessKey>,
            /// The bucket, if it exists.
            bucket: Option<Bucket>,
            /// The key's rights on the bucket. A root key has all.
            rights: Rights,
            /// The policies and settings that also control access.
            documents: AccessDocuments,
        },
        /// The placement for one block-store; `None` before the first layout.
        Placement(Option<Placement>),
        /// The layout.
        Layout(LayoutReport),
        /// The placement of services on nodes.
        Schedule(ScheduleReport),
        /// A setting of a bucket, or the policy of an access key; `None` if it is not set.
        Setting(#[serde(with = "crate::bytes::optional")] Option<Vec<u8>>),
        /// An access key with its secret.
        Key(AccessKey),
        /// A page of access keys.
        Keys {
            /// Ordered by id. Each key comes with its rights by bucket name.
            keys: Vec<(AccessKey, Vec<(String, Rights)>)>,
            /// Whether more entries follow.
            more: bool,
        },
        /// A new bucket.
        Bucket(Bucket),
        /// A page of buckets, ordered by name.
        Buckets {
            /// The buckets with their usage.
            buckets: Vec<(Bucket, BucketUsage)>,
            /// Whether more entries follow.
            more: bool,
        },
        /// An object.
        Object(Object),
        /// A part with its blocks.
        Part(Part),
        /// The result of a put, a copy, a rename or a completed upload.
        Written {
            /// The ETag, without quotes.
            etag: String,
            /// Milliseconds since 1970.
            modified_ms: u64,
            /// The size of the whole object in bytes.
            size: u64,
            /// The version that was created; `None` in a bucket without versions.
            version: Option<VersionId>,
        },
        /// The result of a deletion.
        Deleted {
            /// The version that was removed, or the delete marker that was created; `None` in a
            /// bucket without versions.
            version: Option<VersionId>,
            /// Whether that version is a delete marker.
            marker: bool,
        },
        /// A page of objects.
        Page {
            /// Objects and common prefixes in byte order.
            entries: Entries,
            /// The position at which to continue, if more entries follow.
            next: Option<After>,
        },
        /// An upload in progress.
        Upload(Upload),
        /// A page of uploads.
        Uploads {
            /// The entries, in listing order.
            uploads: Vec<Upload>,
            /// Whether more entries follow.
            more: bool,
        },
        /// A page of the parts of an upload in progress.
        Parts {
            /// The upload itself.
            upload: Upload,
            /// The parts, ordered by number and without their blocks.
            parts: Vec<(u16, Part)>,
            /// Whether more entries follow.
            more: bool,
        },
        /// Versioning and object lock of a bucket.
        Versioning {
            /// The state for future writes.
            versioning: super::Versioning,
            /// The object lock, if the bucket has one.
            lock: Option<ObjectLock>,
        },
        /// The result of a change of attributes.
        Changed {
            /// The version that was changed.
            version: VersionId,
        },
        /// A page of versions.
        Versions {
            /// Versions and common prefixes, ordered by key.
            entries: Vec<VersionEntry>,
            /// The position at which to continue, if more entries follow.
            next: Option<AfterVersion>,
        },
        /// A page of the parts of a completed upload.
        ObjectParts {
            /// The parts, ordered by number and without their blocks.
            parts: Vec<(u16, Part)>,
            /// Whether more entries follow.
            more: bool,
        },
        /// The usage and quota of a bucket.
        Usage(BucketUsage),
        /// The notification configuration of a bucket.
        Notification(Notification),
        /// A page of queued events.
        Events {
            /// At most [`EVENTS_PAGE_MAX`](super::EVENTS_PAGE_MAX).
            events: Vec<(EventId, Event)>,
            /// The number of events that were dropped since the queues were created, because a
            /// queue was full ([`EVENT_QUEUE_MAX`](super::EVENT_QUEUE_MAX)).
            lost: u64,
        },
        /// The members; `None` before the cluster is created, which happens soon after the first
        /// start.
        Roster(Option<Roster>),
        /// An invitation to the cluster.
        Invited {
            /// The token for the new node ([`crate::token::Token`]). The cluster stores only a
            /// hash.
            token: String,
            /// When it expires, in milliseconds since 1970.
            expires_ms: u64,
        },
        /// [`Reply::Overview`] as the first release sent it.
        Health(Box<health::first::Health>),
        /// The shards on this node.
        Shards(Vec<Shard>),
        /// The result of one run of the lifecycle rules.
        Expired {
            /// The number of rows checked.
            looked: u64,
            /// The number of versions, delete markers and uploads removed.
            removed: u64,
        },
        /// [`Reply::SweepDone`] as the first release sent it, without the kept blocks.
        Swept {
            /// The number of blocks checked.
            seen: u64,
            /// The number of blocks removed.
            removed: u64,
        },
        /// The result of one sweep.
        SweepDone {
            /// The number of blocks checked.
            seen: u64,
            /// The number of blocks removed.
            removed: u64,
            /// The number of unreferenced blocks that the sweep kept, because readers or uploads
            /// may still need them.
            waiting: u64,
            /// When all of these blocks become eligible for removal, in milliseconds since 1970; 0
            /// if there are none.
            until_ms: u64,
        },
        /// A page of uploads and common prefixes.
        UploadEntries {
            /// The entries, in listing order.
            entries: Vec<UploadEntry>,
            /// Whether more entries follow.
            more: bool,
        },
        /// The state of the cluster.
        Overview(Box<Health>),
        /// A page of objects or versions, some of which have a storage class. Nodes of the first
        /// release get only `page`. Callers get [`WithClasses`].
        InClasses {
            /// [`Reply::Page`] or [`Reply::Versions`].
            page: Box<Reply>,
            /// Pairs of entry index and storage class, in index order.
            classes: Vec<(u32, String)>,
        },
        /// All keys of SSE-KMS.
        KmsKeys(Vec<KmsKey>),
        /// The state of a duty.
        Duty {
            /// Whether the caller holds the duty.
            held: bool,
            /// The note left by the last holder.
            note: String,
        },
        /// The names of duties, in order.
        Duties(Vec<String>),
        /// The snapshots of a bucket.
        Snapshots(Vec<Snapshot>),
        /// A new snapshot.
        Snapshot(Snapshot),
        /// A page of the versions in a snapshot.
        StoredVersions {
            /// At least one, unless there are no more.
            versions: Vec<StoredVersion>,
            /// The position at which to continue, if more entries follow.
            next: Option<AfterVersion>,
        },
        /// Parts of an object in a snapshot.
        StoredParts {
            /// The first of the requested parts, with their blocks: as many as fit in the message,
            /// and at least one.
            parts: Vec<(u16, Part)>,
        },
        /// The result of one step of reverting a bucket.
        Reverted {
            /// The number of keys that have changed.
            changed: u64,
            /// The position at which to continue, if more keys follow.
            next: Option<String>,
        },
        /// The times of the last backups; `None` if there was none.
        BackupTimes(Option<BackupTimes>),
        /// An entry of the vault; `None` if there is none.
        VaultEntry(Option<VaultEntry>),
        /// A page of the vault.
        VaultEntries {
            /// At least one, unless there are no more.
            entries: Vec<VaultEntry>,
            /// The position at which to continue, if more entries follow.
            next: Option<String>,
        },
        /// [`Reply::CodedSafety`] as release 0.3 sent it.
        Safety(Box<health::v0_3::Safety>),
        /// The plan of a recovery.
        Recovery(Box<RecoveryPlan>),
        /// The multipart uploads in progress in a bucket.
        UploadUsage {
            /// The number of uploads.
            uploads: u64,
            /// The size of their parts in bytes.
            bytes: u64,
        },
        /// A page of policies.
        Policies {
            /// The revision of the registry that was read.
            revision: u64,
            /// The documents. A page can be empty although more follow.
            policies: Vec<(PolicyHolder, String)>,
            /// The position at which to continue, if more may follow.
            next: Option<PolicyHolder>,
        },
        /// The clock reports by node name, this node first.
        Clocks(Vec<(String, ClockReport)>),
        /// The volume of the caller.
        Volume(crate::volumes::VolumeAccess),
        /// The replicated applications, ordered by name.
        Applications(Vec<crate::applications::ApplicationStatus>),
        /// Whether work remains.
        More(bool),
        /// The origins of the requested keys, in order.
        Origins(Vec<crate::import::Origin>),
        /// [`Reply::Authorized`] for a user's key.
        AuthorizedUser(Box<super::Authorization>),
        /// A user.
        User(super::User),
        /// A page of users.
        Users {
            /// Ordered by name.
            users: Vec<super::User>,
            /// The position at which to continue, if more entries follow.
            next: Option<String>,
            /// The number of all users, or of all members of the group, whatever the search.
            total: u32,
        },
        /// All groups.
        Groups(Vec<super::Group>),
        /// A user's key or session, with its secret.
        UserKey(super::UserKey),
        /// Keys and sessions of users, the oldest first.
        UserKeys(Vec<super::UserKey>),
        /// A page of a user's rights.
        UserRights {
            /// The rights by bucket name.
            rights: Vec<(String, Rights)>,
            /// Whether more entries follow.
            more: bool,
        },
        /// The users and groups with rights on a bucket.
        Shares(Vec<(super::Grantee, Rights)>),
        /// The login data of a user.
        Login(super::Login),
        /// A user with all secrets.
        UserBackup(Box<super::UserBackup>),
        /// The last change of a bucket's objects.
        LastChange {
            /// Milliseconds since 1970; `None` if it is unknown.
            at_ms: Option<u64>,
        },
        /// The last uses of access keys.
        KeyUses {
            /// For each requested key, the first use in the last hour that had one, in milliseconds
            /// since 1970.
            times_ms: Vec<Option<u64>>,
        },
        /// The footprint of buckets.
        Footprint(super::Footprint),
        /// The reads that a node has answered under a read lease.
        LeasedReads {
            /// Their number since the start of the service.
            count: u64,
        },
        /// The name under which ACLs store a user.
        AclName {
            /// `NAME` or `NAME#ID`.
            name: String,
        },
        /// The states of the requested buckets.
        BucketStates(Vec<Option<super::BucketState>>),
        /// The usage of all buckets together.
        Totals(Option<super::Totals>),
        /// The end of a bucket's journal.
        JournalEnd(Option<super::JournalPosition>),
        /// A page of a bucket's journal.
        ChangedKeys {
            /// One key for each change, the oldest first.
            keys: Vec<String>,
            /// The position at which to continue, if more entries follow.
            next: Option<super::JournalPosition>,
        },
        /// How far replicas are behind.
        ReplicaProgress(Vec<crate::backlog::ReplicaProgress>),
        /// The buckets with schedules or waiting events.
        TriggerStates(Option<Vec<(super::BucketId, super::TriggerState)>>),
        /// The state of the cluster, with the replication backlog and the damaged objects.
        CodedSafety(Box<health::Safety>),
        /// The best node for a replicated application.
        Destination {
            /// The best of the nodes that can run it now; `None` if it should stay.
            node: Option<String>,
            /// Whether a better node has not installed it yet.
            awaits_download: bool,
        },
        /// The replies to the first lookups of a batch.
        Lookups {
            /// In order; `None` in place of `NoSuchBucket` and `NoSuchUser`.
            #[serde(deserialize_with = "crate::message::limit_depth")]
            replies: Vec<Option<Reply>>,
        },
        /// The revisions of the applications' vault entries.
        ApplicationRevisions {
            /// Their sum, which each change raises. `None` until all members run release 0.4.
            sum: Option<u64>,
        },
    }
);

/// A page of a listing, and pairs of entry index and storage class, in index order.
pub type WithClasses<T> = (T, Vec<(u32, String)>);

impl<T: FromReply> FromReply for WithClasses<T> {
    fn from_reply(reply: Reply) -> Option<Self> {
        let (page, classes) = reply.split_storage_classes();
        Some((T::from_reply(page)?, classes))
    }
}

impl Reply {
    /// The reply to a listing, and the storage classes of its entries.
    pub fn split_storage_classes(self) -> WithClasses<Self> {
        match self {
            Self::InClasses { page, classes } => (*page, classes),
            page => (page, Vec::new()),
        }
    }

    /// The reverse of [`Reply::split_storage_classes`].
    pub fn with_storage_classes(self, classes: Vec<(u32, String)>) -> Self {
        match classes.is_empty() {
            true => self,
            false => Self::InClasses {
                page: Box::new(self),
                classes,
            },
        }
    }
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
