//! Metadata: keys, buckets, objects and uploads. The calls are linearizable: each takes effect at
//! one instant between call and answer.
//!
//! Every change is committed to the shard's log on disk before it is acknowledged. If the service
//! dies before it answers, the change has happened completely or not at all, and the caller cannot
//! know which. So the caller must not repeat a change silently, unless the operation is documented
//! as harmless to repeat. Reads may always be repeated.
//!
//! [`request`] declares the calls, [`reply`] their replies, and [`scope`] who may make them.

mod bucket_state;
mod changes;
mod clock;
mod encryption;
mod entries;
mod error;
mod footprint;
pub mod identity;
mod layout;
mod lookup;
mod notification;
mod objects;
mod pairing;
mod registry;
pub mod reply;
pub mod request;
pub mod scope;
mod snapshots;
mod user_calls;
mod users;
mod vault;
mod versions;

pub use bucket_state::{
    BucketState, JournalPosition, SNAPSHOT_KEYS_MAX, StateDetail, Totals, TriggerState,
};
pub use changes::Change;
pub use clock::{CLOCK_TOLERANCE_MS, ClockGap, ClockReport};
pub use encryption::{
    DataKey, Encryption, KMS_CONTEXT_BYTES_MAX, KMS_KEYS_MAX, KeySource, KmsKey, KmsUse, Salt,
};
pub use entries::{After, Entries, Entry};
pub use error::MetadataError;
pub use footprint::Footprint;
pub use layout::{
    ArrangementReport, LayoutEdit, LayoutReport, MovingReport, NodeShare, Role, StagedReport,
};
pub use lookup::{LOOKUPS_MAX, Lookup};
pub use notification::{
    Destination, EVENT_QUEUE_MAX, EVENTS_PAGE_MAX, Event, EventId, EventKind, EventPattern,
    NOTIFICATION_RULES_MAX, Notification, NotificationRule, WEBHOOK_NAME_BYTES_MAX,
    is_webhook_name,
};
pub use objects::{
    ACCESS_LIST, ACCESS_LIST_BYTES_MAX, AfterUpload, Checksum, Content, NewObject, Object, Part,
    Precondition, STORAGE_CLASS, Upload, UploadEntry, stored_header,
};
pub use pairing::{FromReply, Request};
pub use registry::{
    ALIASES_MAX, AccessKey, Bucket, BucketId, BucketUsage, PolicyHolder, Quota, Rights,
};
pub use reply::{Reply, Shard};
pub use request::Operation;
pub use snapshots::{
    BACKUP_INTERVAL_MIN_MS, BackupTimes, SNAPSHOT_NAME_BYTES_MAX, SNAPSHOTS_MAX, Snapshot,
    StoredVersion, is_snapshot_name,
};
pub use user_calls::{UserChange, UserRead};
pub use users::{
    Authorization, GROUPS_MAX, Grantee, Group, Hidden, KeyLimit, KeyUser, LABEL_BYTES_MAX,
    LOGIN_BYTES_MAX, Login, OPENID_BYTES_MAX, OpenIdSubject, SESSION_MS_MAX, SHARES_MAX,
    SessionInfo, Sessions, USER_BUCKETS_MAX, USER_GROUPS_MAX, USER_KEYS_MAX, USER_NAME_BYTES_MAX,
    USER_SESSIONS_MAX, USERS_MAX, User, UserBackup, UserInvitation, UserKey, is_user_name, user_id,
    user_of_id,
};
pub use vault::{
    RESERVED_NAMES_PREFIX, ROLE_PREFIX, VAULT_NAME_BYTES_MAX, VAULT_SECRET_BYTES_MAX,
    VAULT_VALUE_BYTES_MAX, VaultEntry, VaultSecret,
};
pub use versions::{
    AfterVersion, AttributeChange, Attributes, Conditions, ObjectLock, Retention, RetentionMode,
    RetentionPeriod, TAG_NAME_BYTES_MAX, TAG_VALUE_BYTES_MAX, TAGS_MAX, TOKEN_BYTES_MAX,
    VersionEntry, VersionId, Versioning,
};

use crate::wire::{self, Conversation, DecodeError, Numbered};
use serde::{Deserialize, Serialize};

/// The largest object whose bytes are stored in its metadata row, in bytes. Each of these bytes is
/// written to the log as well.
pub const INLINE_BYTES_MAX: usize = 8 * 1024;

/// The same for a record of a volume's log, whose flush then takes one round trip instead of two.
/// The next checkpoint removes it. Since release 0.4.
pub const INLINE_RECORD_BYTES_MAX: usize = 32 * 1024;
/// The longest wait of [`Operation::Health`] for other nodes, in milliseconds.
pub const HEALTH_TIMEOUT_MS: u64 = 1_500;
/// The longest object key in bytes (S3: 1,024 of UTF-8).
pub const KEY_BYTES_MAX: usize = 1_024;
/// The maximum number of parts of an upload, and the highest part number (S3).
pub const PARTS_MAX: u16 = 10_000;
/// The smallest part size in bytes, except for the last part (S3: 5 MiB).
pub const PART_BYTES_MIN: u64 = 5 * 1024 * 1024;
/// The maximum number of blocks of one object or part in one message: enough for 5 GiB in blocks of
/// 4 MiB, times two for parts of uneven size.
pub const BLOCKS_MAX: usize = 2_600;
/// The maximum size of an object's headers in bytes: names and values of all standard and
/// `x-amz-meta-*` headers together.
pub const HEADERS_BYTES_MAX: usize = 12 * 1024;
/// The shortest validity of an invitation, in milliseconds.
pub const INVITATION_MS_MIN: u64 = 60 * 1_000;
/// The longest validity of an invitation, in milliseconds.
pub const INVITATION_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// The maximum number of entries of one page. A page may be shorter, because it must fit a message.
/// `next` says whether more entries follow.
pub const PAGE_MAX: u32 = 1_000;
/// The maximum number of access keys in a call about their last use.
pub const KEY_USES_PAGE_MAX: usize = 400;
/// The precision of a key's last use, in milliseconds.
pub const KEY_USE_INTERVAL_MS: u64 = 3_600_000;

/// The duration of the lease on a duty (a cluster-wide singleton task), in milliseconds.
pub const DUTY_MS: u64 = 15_000;
/// The longest name of a duty in bytes.
pub const DUTY_BYTES_MAX: usize = 128;
/// The maximum size of a duty's handover note, in bytes.
pub const NOTE_BYTES_MAX: usize = 32 * 1024;
/// The name prefix of a webhook's event delivery duty. The webhook's name follows.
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
        match scope {
            scope::SELF_SERVICE => call.operation.is_self_service(),
            scope::MONITOR => call.operation.is_monitoring(),
            _ => call.operation.scopes().contains(&scope),
        }
    }
    fn kind(call: &Call) -> &dyn std::fmt::Debug {
        match &call.operation {
            Operation::Change(change) => change,
            Operation::ReadUsers(read) => read,
            Operation::ChangeUsers(change) => change,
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

impl Call {
    /// In place of a revision, for operators' calls: a node that has no registry lease answers from
    /// its last copy of the registry, and fails at once if the call needs a leader. A node with a
    /// lease answers [`MetadataError::Stale`]. Never forwarded. `web` may use it, too, but only on a
    /// node that keeps a complete copy.
    pub const LAST_COPY: u64 = u64::MAX;
    /// A flag in the revision: the caller has relied on no bucket other than the operation's. Later
    /// changes of other buckets then need not make the call stale. Since release 0.4.
    pub const ONE_BUCKET: u64 = 1 << 63;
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

impl<R: Request> From<R> for Call {
    /// A call that relies on no cached keys, rights or buckets.
    fn from(request: R) -> Self {
        Self::from(Into::<Operation>::into(request))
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
