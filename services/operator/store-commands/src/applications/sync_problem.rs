//! Passes the reason why this node cannot install the cluster's applications to `monitor`.

use super::PROBLEM;
use crate::vault;
use console::{Console, ReadOnlyConsole, status};

/// Vault entries are named with this prefix plus a node's key. The value is the reason, or empty.
const PREFIX: &str = "sync-problems/";
/// A longer reason is truncated, so that it fits in an entry.
const REASON_CHARS_MAX: usize = 1_000;

/// Stores the result of the last sync. A node that has never had a problem writes nothing.
pub(super) async fn publish(console: &Console) -> Option<()> {
    let reason = PROBLEM.with_borrow(Clone::clone).unwrap_or_default();
    let value = String::from_iter(reason.chars().take(REASON_CHARS_MAX)).into_bytes();
    let name = entry_name(console).await?;
    let existing = vault::get(console, name.clone()).await.ok()?;
    if existing
        .as_ref()
        .map_or(value.is_empty(), |entry| entry.value == value)
    {
        return Some(());
    }
    vault::put(console, name, existing, value).await.ok()
}

/// In `monitor`: reads what [`publish`] has stored.
pub(crate) async fn load(console: &ReadOnlyConsole) -> Option<()> {
    let entry = vault::get(console, entry_name(console).await?).await.ok()?;
    let reason = entry.and_then(|entry| String::from_utf8(entry.value).ok());
    PROBLEM.set(reason.filter(|reason| !reason.is_empty()));
    Some(())
}

async fn entry_name(console: &ReadOnlyConsole) -> Option<String> {
    let members = status::members(console).await;
    Some(format!("{PREFIX}{}", members.first()?.key))
}
