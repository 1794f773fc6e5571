//! Versions of objects, with their tags, retention and legal hold.

use serde::{Deserialize, Serialize};

/// The maximum number of tags of one object (S3).
pub const TAGS_MAX: usize = 10;
/// The longest name of a tag in bytes: S3's 128 characters of UTF-8.
pub const TAG_NAME_BYTES_MAX: usize = 128 * 4;
/// The longest value of a tag in bytes: S3's 256 characters of UTF-8.
pub const TAG_VALUE_BYTES_MAX: usize = 256 * 4;
/// The longest idempotency token of a rename in bytes (S3).
pub const TOKEN_BYTES_MAX: usize = 64;

/// The versioning state of a bucket. It decides what happens to the current object when a client
/// overwrites or deletes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Versioning {
    /// Versioning was never enabled. Each key has one object, which is the version `null`.
    #[default]
    Off,
    /// Every write creates a version. A deletion without a version id creates a delete marker.
    Enabled,
    /// Every write replaces the version `null`. Other versions stay.
    Suspended,
}

/// The id of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum VersionId {
    /// The version that was written while versioning was off or suspended. Each key has at most
    /// one.
    Null,
    /// Increases with each version of the bucket and is never reused. Its upper 48 bits are a
    /// timestamp in milliseconds since 1970, no earlier than the creation of the version.
    Number(u64),
}

impl std::fmt::Display for VersionId {
    /// The form for S3 clients: 16 hexadecimal digits, which are opaque to them, or `null`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Number(number) => write!(f, "{number:016x}"),
        }
    }
}

/// The strictness of a retention, as in S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionMode {
    /// A caller with the right to bypass it can delete the version, and shorten or remove the
    /// retention.
    Governance,
    /// No caller can delete the version. The retention can only be extended.
    Compliance,
}

/// The retention of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The mode.
    pub mode: RetentionMode,
    /// When it expires, in milliseconds since 1970.
    pub until_ms: u64,
}

/// The duration of a bucket's default retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionPeriod {
    /// At least 1.
    Days(u32),
    /// Years of 365 days; at least 1.
    Years(u32),
}

impl RetentionPeriod {
    /// The duration in milliseconds.
    pub fn ms(self) -> u64 {
        let days = match self {
            Self::Days(days) => u64::from(days),
            Self::Years(years) => u64::from(years).saturating_mul(365),
        };
        days.saturating_mul(24 * 60 * 60 * 1_000)
    }
}

/// The object lock of a bucket. It cannot be removed, and the bucket's versioning stays `Enabled`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ObjectLock {
    /// The retention of versions that are written without one.
    pub default: Option<(RetentionMode, RetentionPeriod)>,
}

/// The attributes of a version that can change without a new version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Attributes {
    /// At most [`TAGS_MAX`], names of at most [`TAG_NAME_BYTES_MAX`] and values of at most
    /// [`TAG_VALUE_BYTES_MAX`] bytes.
    pub tags: Vec<(String, String)>,
    /// The retention, if the version has one.
    pub retention: Option<Retention>,
    /// The legal hold, if a client has ever set it.
    pub legal_hold: Option<bool>,
}

/// One change of [`Attributes`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttributeChange {
    /// Replaces all tags.
    Tags(Vec<(String, String)>),
    /// Replaces the retention, if the current one allows it.
    Retention {
        /// `None` removes it.
        retention: Option<Retention>,
        /// The caller is allowed to bypass governance retention, and has requested it.
        bypass: bool,
    },
    /// Sets or clears the legal hold.
    LegalHold(bool),
    /// Replaces the header [`ACCESS_LIST`](super::ACCESS_LIST). Nodes of the first release do not
    /// support this change.
    AccessList(String),
}

/// The conditions that an object must meet at the instant of a rename: `If-Match` and the related
/// headers, evaluated as in RFC 9110 (13.2.2).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Conditions {
    /// An ETag without quotes, or `*` for any.
    pub if_match: Option<String>,
    /// An ETag without quotes, or `*` for any.
    pub if_none_match: Option<String>,
    /// Seconds since 1970.
    pub if_modified_since_s: Option<u64>,
    /// Seconds since 1970.
    pub if_unmodified_since_s: Option<u64>,
}

/// The position at which a listing of versions continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AfterVersion {
    /// After all versions of this key.
    Key(String),
    /// After this version of this key.
    Version(String, VersionId),
    /// After every key with this prefix.
    Prefix(String),
}

/// An entry of a listing of versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionEntry {
    /// An object.
    Object {
        /// Its key.
        key: String,
        /// Its version.
        version: VersionId,
        /// Whether this is the current version.
        latest: bool,
        /// The size in bytes.
        size: u64,
        /// The ETag, without quotes.
        etag: String,
        /// Milliseconds since 1970.
        modified_ms: u64,
        /// Algorithm of its checksum and whether it is composite.
        checksum: Option<(String, bool)>,
    },
    /// A delete marker.
    Marker {
        /// The deleted key.
        key: String,
        /// Its version.
        version: VersionId,
        /// Whether this is the current version, so that the key counts as deleted.
        latest: bool,
        /// Milliseconds since 1970.
        modified_ms: u64,
    },
    /// A common prefix, delimiter included.
    Prefix(String),
}
