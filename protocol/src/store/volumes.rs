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

/// The object in a volume's bucket whose ETag names the current writer and its epoch.
pub const OWNER_KEY: &str = ".trousseau-volume-owner";

/// The name prefix of scheduled snapshots.
pub const SCHEDULED_SNAPSHOT: &str = "scheduled-";

/// The name prefix of the snapshots taken before an update, an import or a restore.
pub const UNDO_SNAPSHOT: &str = "before-change-";

/// The bucket with the volume and the files of an application.
pub fn bucket_of(application: &str) -> String {
    format!("trousseau-app-{application}-volume")
}

/// The application to which a bucket of this name belongs.
pub fn application_of(bucket: &str) -> Option<&str> {
    bucket
        .strip_prefix("trousseau-app-")?
        .strip_suffix("-volume")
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
