//! Where the backups of installed servers are, and how old they are.

use crate::{access_keys, buckets};
use console::Console;

pub use protocol::volumes::SERVERS_BUCKET as BUCKET;

/// The key of the object that a node writes after each complete backup of a server. `status` reads
/// this object's modification time, because the `console` service may not list objects.
pub fn marker(server: &str, node_key: &str) -> String {
    format!("{server}/nodes/{node_key}")
}

/// The last backup of a server on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastBackup {
    /// No node has made a backup.
    None,
    /// Completed at this time, in milliseconds since 1970.
    At(u64),
    /// This node has recorded no backup. The repository was created at this time, by release 0.2,
    /// by another node, or by a backup that failed.
    Unrecorded(u64),
    /// Metadata is unavailable.
    Unknown,
}

/// Looks up a server's last backup on one node. `None` if metadata is unavailable.
pub(crate) async fn last(console: &Console, server: &str, node_key: &str) -> Option<LastBackup> {
    let found = access_keys::authorize(console, None, Some(BUCKET)).await;
    let Some(bucket) = found.ok()?.bucket else {
        return Some(LastBackup::None);
    };
    let object = async |key| buckets::object(console, bucket.id, key).await.ok();
    if let Some(marker) = object(marker(server, node_key)).await? {
        return Some(LastBackup::At(marker.modified_ms));
    }
    Some(
        match object(format!("{server}/trousseau-backup.json")).await? {
            Some(repository) => LastBackup::Unrecorded(repository.modified_ms),
            None => LastBackup::None,
        },
    )
}
