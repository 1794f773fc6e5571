//! Lets one node at a time restart for new settings.
//!
//! A rolling restart does not fit: it restarts services instead of whole nodes, includes nodes that
//! need no restart, and never begins in a cluster with fewer than three voters.

use super::own_key;
use crate::report::CommandError;
use crate::{Console, vault};
use protocol::cluster_settings::PROGRESS_PREFIX;
use protocol::metadata::{MetadataError, VaultEntry};

/// Longer than a start that fails and the start after it. A node that never returns holds up the
/// others for this long.
const LEASE_MS: u64 = 5 * 60_000;

/// Returns whether this node has the lock now.
pub(super) async fn acquire(console: &Console) -> Result<bool, CommandError> {
    let (own, entry) = (own_key(console).await?, vault::get(console, name()).await?);
    if holder(entry.as_ref()).is_some_and(|holder| holder != own) {
        return Ok(false);
    }
    let value = format!("{own} {}", runtime::unix_ms());
    match vault::put(console, name(), entry, value.into()).await {
        Err(CommandError::Metadata(MetadataError::PreconditionFailed)) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Does nothing unless this node has the lock.
pub(super) async fn release(console: &Console) -> Result<(), CommandError> {
    let (own, entry) = (own_key(console).await?, vault::get(console, name()).await?);
    match holder(entry.as_ref()) == Some(&own) {
        true => vault::put(console, name(), entry, Vec::new()).await,
        false => Ok(()),
    }
}

fn holder(entry: Option<&VaultEntry>) -> Option<&str> {
    let (node, since_ms) = str::from_utf8(&entry?.value).ok()?.split_once(' ')?;
    (runtime::unix_ms().abs_diff(since_ms.parse().ok()?) < LEASE_MS).then_some(node)
}

fn name() -> String {
    format!("{PROGRESS_PREFIX}restart")
}
