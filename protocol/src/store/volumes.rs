//! How replicated applications are stored: their entries in the vault, and their buckets.

use crate::block::HashKey;
use crate::metadata::{BucketId, DataKey};
use serde::{Deserialize, Serialize};

/// The prefix of all these vault entries. They are never deleted, and only the scopes `keys` and
/// `backup` may read their secrets or change them.
pub const VAULT_PREFIX: &str = "applications/";

/// The prefix of application records, followed by the application's name. The value is a [`Header`]
/// in JSON, and the secret is the signed definition.
pub const RECORD_PREFIX: &str = "applications/records/";

/// The prefix of volume entries, followed by the name of the volume service. The value is the
/// application's name, and the secret is the key of its volume.
pub const VOLUME_PREFIX: &str = "applications/volumes/";

/// The prefix of trust lists, followed by a node's key. The value is the signed list of the nodes
/// that this node trusts.
pub const TRUST_PREFIX: &str = "applications/trust/";

/// The prefix of the vault entries with the current load of volumes, followed by a node.
pub const REPORTS_PREFIX: &str = "volume-reports/";

/// The object in a volume's bucket whose ETag names the current writer and its epoch.
pub const OWNER_KEY: &str = ".trousseau-volume-owner";

/// The prefix of the objects of a volume's device.
pub const DATA_PREFIX: &str = "data/";

/// The prefix of a device's chunks.
pub const CHUNK_PREFIX: &str = "data/chunk/";

/// The prefix of the records of its log.
pub const LOG_PREFIX: &str = "data/log/";

/// The prefix of the segments that compaction writes.
pub const SEGMENT_PREFIX: &str = "data/segment/";

/// The prefix of the pages of its index. Since release 0.4.
pub const INDEX_PREFIX: &str = "data/index/";

/// The object that names the current pages of the index, and the last record that they include.
pub const CHECKPOINT_KEY: &str = "data/checkpoint";

/// The prefix of the root filesystems in a volume's bucket.
pub const FILES_PREFIX: &str = "files/";

/// The object with the [`Deployment`]. A volume service writes it before any data, and a restore
/// after all data, so a volume without it is incomplete.
pub const DEPLOYMENT_KEY: &str = "deployment";

/// The prefix below which `app restore` assembles the objects of a backup, beside the current ones.
pub const STAGED_PREFIX: &str = ".staged/";

/// The name prefix of the snapshots whose device is below [`STAGED_PREFIX`].
pub const STAGED_SNAPSHOT: &str = "from-backup-";

/// The bucket with the backups of servers that have no volume, each below `NAME/`.
pub const SERVERS_BUCKET: &str = "trousseau-servers";

/// The name prefix of the snapshots of a running backup.
pub const BACKUP_SNAPSHOT: &str = "backup-";

/// The name prefix of scheduled snapshots.
pub const SCHEDULED_SNAPSHOT: &str = "scheduled-";

/// The name prefix of the snapshots taken before an update, an import or a restore.
pub const UNDO_SNAPSHOT: &str = "before-change-";

/// The start of the name of each volume's bucket.
pub const BUCKET_PREFIX: &str = "trousseau-app-";

/// The upper limit of [`reserve_bytes`]. Garbage stays for up to three minutes, in which a line of
/// 100 Mbit/s carries half as much.
const RESERVE_BYTES_MAX: u64 = 4 << 30;

/// The free space that uploads leave on a disk of this size, if the cluster has a volume.
pub fn reserve_bytes(capacity_bytes: u64) -> u64 {
    RESERVE_BYTES_MAX.min(capacity_bytes / 10)
}

/// The bucket with the volume and the files of an application.
pub fn bucket_of(application: &str) -> String {
    format!("{BUCKET_PREFIX}{application}-volume")
}

/// The application to which a bucket of this name belongs.
pub fn application_of(bucket: &str) -> Option<&str> {
    bucket.strip_circumfix(BUCKET_PREFIX, "-volume")
}

/// The part of an application's definition that is not secret.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// See [`crate::applications::VolumeSpec::serial`].
    pub serial: u64,
    /// The last committed deployment; 0 before the first.
    pub deployment: u64,
    /// False after `uninstall`.
    pub is_installed: bool,
    /// See [`crate::applications::VolumeSpec::lag_ms`].
    pub lag_ms: Option<u32>,
}

/// The last installation, update or restore that has opened a volume. Stored as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Deployment {
    /// See [`crate::applications::VolumeSpec::deployment`].
    pub number: u64,
    /// The name of the snapshot to restore if this deployment is not committed. That snapshot does
    /// not exist in a bucket that was restored from a backup.
    pub undo: Option<String>,
    /// The snapshot that this deployment has not finished restoring.
    pub restoring: Option<u64>,
}

/// What a volume service needs to open its volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeAccess {
    /// Its bucket.
    pub bucket: BucketId,
    /// The key for the names of the bucket's blocks.
    pub hash_key: HashKey,
    /// The key that encrypts its objects.
    pub key: DataKey,
    /// The current state of its application.
    pub header: Header,
}
