//! Publishes why this node cannot install the cluster's applications, for `monitor` and `apply`.

use super::PROBLEM;
use crate::vault;
use console::report::CommandError;
use console::{Console, ReadOnlyConsole, status};
use protocol::cluster::NodeKey;

/// Vault entries are named with this prefix plus a node's key. The value is empty, or `SUM REASON`
/// with the sum of the revisions that the sync has tried to apply.
const PREFIX: &str = "sync-problems/";
/// A longer reason is truncated, so that it fits in an entry.
const REASON_CHARS_MAX: usize = 1_000;

/// Stores the result of the last sync. A node that has never had a problem writes nothing.
pub(super) async fn publish(console: &Console, sum: u64) -> Option<()> {
    let problem = PROBLEM.with_borrow(Clone::clone);
    let text = problem.map_or_else(String::new, |reason| format!("{sum} {reason}"));
    let value = String::from_iter(text.chars().take(REASON_CHARS_MAX)).into_bytes();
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
    PROBLEM.set(entry.and_then(|entry| Some(parse(&entry.value)?.1.to_owned())));
    Some(())
}

/// The nodes whose sync of the revisions with this sum has failed. A node with an older failure is
/// trying again.
pub(super) async fn failed_nodes(
    console: &Console,
    sum: u64,
) -> Result<Vec<NodeKey>, CommandError> {
    let entries = vault::list(console, PREFIX).await?.into_iter();
    Ok(entries
        .filter(|entry| parse(&entry.value).is_some_and(|(tried, _)| tried == sum))
        .filter_map(|entry| entry.name.strip_prefix(PREFIX)?.parse().ok())
        .collect())
}

fn parse(value: &[u8]) -> Option<(u64, &str)> {
    let (sum, reason) = std::str::from_utf8(value).ok()?.split_once(' ')?;
    Some((sum.parse().ok()?, reason))
}

async fn entry_name(console: &ReadOnlyConsole) -> Option<String> {
    let members = status::members(console).await;
    Some(format!("{PREFIX}{}", members.first()?.key))
}
