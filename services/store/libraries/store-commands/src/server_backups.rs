//! Where the backups of installed servers are, and how old they are.

use console::Console;
use protocol::metadata::{BucketId, Metadata, MetadataError, Operation, Reply, scope};

/// The bucket that holds the backups of each server below `NAME/`.
pub const BUCKET: &str = "trousseau-servers";

/// The key of the object that a node writes after each complete backup of a server. `status` reads
/// its time, because the `console` service may not list objects.
pub fn marker(server: &str, node_key: &str) -> String {
    format!("{server}/nodes/{node_key}")
}

/// The last backup of a server on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastBackup {
    /// No node has made one.
    None,
    /// Completed at this time, in milliseconds since 1970.
    At(u64),
    /// This node has recorded none. The repository was created at this time, by release 0.2, by
    /// another node, or by a backup that failed.
    Unrecorded(u64),
    /// Metadata is unavailable.
    Unknown,
}

/// `None` if metadata is unavailable.
pub(crate) async fn last(console: &Console, server: &str, node_key: &str) -> Option<LastBackup> {
    let find = Operation::Authorize {
        access_key: None,
        bucket: Some(BUCKET.into()),
    };
    let Reply::Authorized { bucket, .. } = console.read(find).await.ok()? else {
        return None;
    };
    let Some(bucket) = bucket else {
        return Some(LastBackup::None);
    };
    if let Some(at_ms) = modified_ms(console, bucket.id, marker(server, node_key)).await? {
        return Some(LastBackup::At(at_ms));
    }
    let created = modified_ms(
        console,
        bucket.id,
        format!("{server}/trousseau-backup.json"),
    )
    .await?;
    Some(created.map_or(LastBackup::None, LastBackup::Unrecorded))
}

/// `Some(None)` if there is no such object.
async fn modified_ms(console: &Console, bucket: BucketId, key: String) -> Option<Option<u64>> {
    let call = Operation::GetObject {
        bucket,
        key,
        version: None,
    };
    let link = console.link::<Metadata>("metadata", scope::PUBLIC_OBJECTS);
    match link.repeat(&call.into()).await.ok()?.0.result {
        Ok(Reply::Object(object)) => Some(Some(object.modified_ms)),
        Err(MetadataError::NoSuchKey | MetadataError::DeleteMarker { .. }) => Some(None),
        _ => None,
    }
}
