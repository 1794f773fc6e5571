//! Snapshots of buckets, and object versions as stored in a backup.

use super::{NewObject, VersionId};
use serde::{Deserialize, Serialize};

/// The maximum number of snapshots of a bucket.
pub const SNAPSHOTS_MAX: usize = 400;
/// The longest name of a snapshot in bytes.
pub const SNAPSHOT_NAME_BYTES_MAX: usize = 64;

/// The contents of a bucket at one point in time. Only data changed since then takes up space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Its number. Newer snapshots of a bucket have higher numbers.
    pub number: u64,
    /// Chosen by the operator; unique in its bucket.
    pub name: String,
    /// When it was taken, in milliseconds since 1970.
    pub at_ms: u64,
    /// When the node removes it, in milliseconds since 1970; `None`: never.
    pub until_ms: Option<u64>,
    /// The number of objects at that moment, noncurrent versions included.
    pub objects: u64,
    /// Their size in bytes.
    pub bytes: u64,
}

/// When backups of the whole store were completed, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTimes {
    /// The latest backup.
    pub last_ms: u64,
    /// The latest backup made at least [`BACKUP_INTERVAL_MIN_MS`] before that.
    pub earlier_ms: Option<u64>,
}

/// Backups less than this many milliseconds apart count as one.
pub const BACKUP_INTERVAL_MIN_MS: u64 = 12 * 3_600_000;

/// Whether a snapshot may have this name.
pub fn is_snapshot_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=SNAPSHOT_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(plain)
}

/// One version of an object, or a delete marker, with everything that a backup needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVersion {
    /// The object's key.
    pub key: String,
    /// Its sort order among the key's versions. Newer versions have higher values.
    pub order: u64,
    /// Whether this is the version `null`. The id of every other version is its order.
    pub null: bool,
    /// Milliseconds since 1970.
    pub modified_ms: u64,
    /// `None`: a delete marker. The content can be [`Content::Parts`](super::Content::Parts).
    pub object: Option<NewObject>,
}

impl StoredVersion {
    /// Its id in S3.
    pub fn id(&self) -> VersionId {
        match self.null {
            true => VersionId::Null,
            false => VersionId::Number(self.order),
        }
    }
}
