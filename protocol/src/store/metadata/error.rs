//! The errors of metadata calls.

use super::{ALIASES_MAX, VersionId};
use crate::block::Epoch;
use crate::cluster::AdmissionError;
use crate::message;
use crate::message::Message;
use serde::{Deserialize, Serialize};

/// Why metadata did not perform an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MetadataError {
    /// The caller's revision is out of date. It must look up keys and buckets again, then repeat
    /// the call.
    #[error("keys or buckets have changed")]
    Stale,
    /// No such access key.
    #[error("no such access key")]
    NoSuchAccessKey,
    /// The id or the name of the key is taken.
    #[error("a key with this name or id already exists")]
    KeyExists,
    /// The bucket does not exist, or no longer exists.
    #[error("no such bucket")]
    NoSuchBucket,
    /// A bucket with this name already exists, and belongs to `owner`.
    #[error("a bucket with this name already exists")]
    BucketExists {
        /// Its owner's access key.
        owner: String,
    },
    /// The bucket contains objects or uploads.
    #[error("the bucket is not empty")]
    BucketNotEmpty,
    /// No such object.
    #[error("no such object")]
    NoSuchKey,
    /// No such upload.
    #[error("no such upload")]
    NoSuchUpload,
    /// The part is missing or differs from the one that the caller named.
    #[error("part {number} is missing or does not match")]
    InvalidPart {
        /// The part number; 0 if the parts' ETags do not match the object's ETag.
        number: u16,
    },
    /// The part is too small. Only the last part may be smaller.
    #[error("part {number} is too small")]
    EntityTooSmall {
        /// The part number.
        number: u16,
    },
    /// The object does not meet the precondition.
    #[error("precondition failed")]
    PreconditionFailed,
    /// A block of the copy's source no longer exists. The caller must read the source again.
    #[error("the source of the copy has changed")]
    SourceChanged,
    /// The key has no such version.
    #[error("no such version")]
    NoSuchVersion,
    /// The version is a delete marker.
    #[error("the version is a delete marker")]
    DeleteMarker {
        /// The version of the delete marker.
        version: VersionId,
        /// When it was made, in milliseconds since 1970.
        modified_ms: u64,
    },
    /// The version is protected by retention or legal hold.
    #[error("the version is protected by object lock")]
    Locked,
    /// The bucket has no object lock.
    #[error("the bucket has no object lock")]
    NoObjectLock,
    /// The bucket's versioning or object lock forbids the operation: the reason.
    #[error("invalid bucket state: {0}")]
    WrongBucketState(String),
    /// The client has used the token for another request.
    #[error("the token was used for another request")]
    TokenReused,
    /// Only the space reserved for deletions is left. Reads and deletions still work.
    #[error("no space left for metadata")]
    Full,
    /// The write would exceed the bucket's quota: a description of the limit.
    #[error("quota exceeded: {0}")]
    QuotaExceeded(String),
    /// The bucket does not have this alias.
    #[error("the bucket has no such alias")]
    NoSuchAlias,
    /// The bucket has [`ALIASES_MAX`] aliases.
    #[error("the bucket has reached the limit of {ALIASES_MAX} aliases")]
    TooManyAliases,
    /// The layout has changed since the version that the caller has reviewed. The caller must
    /// review it again.
    #[error("the layout has changed; review it again")]
    LayoutChanged,
    /// No member of this cluster has this key.
    #[error("no such node in the cluster")]
    NoSuchNode,
    /// The node cannot join.
    #[error(transparent)]
    NotAdmitted(AdmissionError),
    /// The call is invalid, exceeds a limit or is impossible now: a complete message.
    #[error("{0}")]
    Refused(String),
    /// The shard has no leader, or the disk failed. The caller may retry later. A change may have
    /// taken effect.
    #[error("metadata is unavailable: {0}")]
    Unavailable(String),
    /// Sweeps have begun since the blocks of this write were seen: their epochs. Empty if the write
    /// did not say when they were seen. The caller must confirm that the blocks still exist, then
    /// repeat the call. Clients never see this error.
    #[error("the confirmation of the object's blocks has expired; try again")]
    BlocksStale(Vec<Epoch>),
    /// No such user. Since release 0.3, like the following errors.
    #[error("no such user")]
    NoSuchUser,
    /// A user or an access key has this name, or another user has this OpenID identity.
    #[error("a user or an access key with this name already exists")]
    UserExists,
    /// No such group.
    #[error("no such group")]
    NoSuchGroup,
    /// The name of the group is taken.
    #[error("a group with this name already exists")]
    GroupExists,
    /// The name is reserved, or has another owner: a complete message.
    #[error("{0}")]
    NameNotAllowed(String),
    /// The node's last copy cannot answer this read. Never sent to another node.
    #[error("metadata is unavailable: this node cannot reach a majority of its cluster")]
    NoQuorum,
}

impl MetadataError {
    /// The text of [`Self::Refused`] for an invitation by a node without a mesh address.
    pub const NO_MESH: &str = "other nodes cannot reach this one: start it with --mesh [::]:3901 (`mesh` of [cluster] in node.toml)";

    /// The text, with its code if it has one.
    pub fn message(&self) -> Message {
        match self {
            Self::NoSuchAccessKey => message!("no-such-key" => self),
            Self::KeyExists => message!("key-exists" => self),
            Self::Full => message!("metadata-full" => self),
            Self::QuotaExceeded(why) => message!("quota-exceeded" => self, why),
            Self::LayoutChanged => message!("layout-changed" => self),
            Self::Unavailable(why) => message!("metadata-unavailable" => self, why),
            Self::UserExists => message!("user-exists" => self),
            Self::NoQuorum => message!("metadata-no-quorum" => self),
            // Text of release 0.3: a leader of that release refuses with these words.
            Self::Refused(why) if why == Self::NO_MESH => message!("no-mesh" => self),
            _ => self.to_string().into(),
        }
    }
}
