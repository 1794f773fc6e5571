//! Reads and writes the vault in the metadata service.

use crate::report::CommandError;
use crate::{Console, ReadOnlyConsole, optional_with_timeout};
use protocol::metadata::reply::VaultEntries;
use protocol::metadata::{MetadataError, Request, VaultEntry, VaultSecret, request};
use std::time::Duration;

impl members::Registry for Console {
    async fn ask<R: Request>(&self, request: R) -> Result<R::Reply, MetadataError> {
        self.read(request).await.map_err(|error| match error {
            CommandError::Metadata(error) => error,
            error => MetadataError::Unavailable(error.to_string()),
        })
    }
}

/// The entry of this name, with its secret.
pub async fn get(
    console: &ReadOnlyConsole,
    name: String,
) -> Result<Option<VaultEntry>, CommandError> {
    console.read(request::VaultEntry { name }).await
}

/// Stores a value without a secret. Fails if the entry has changed since `existing` was read.
pub async fn put(
    console: &Console,
    name: String,
    existing: Option<VaultEntry>,
    value: Vec<u8>,
) -> Result<(), CommandError> {
    let entry = VaultEntry {
        name,
        revision: existing.map_or(0, |entry| entry.revision),
        value,
        due_ms: None,
        secret: VaultSecret::Plain(Vec::new()),
    };
    console.change(request::PutVaultEntry(entry)).await
}

/// The entries whose names begin with `prefix`, without their secrets.
pub async fn list(
    console: &ReadOnlyConsole,
    prefix: &str,
) -> Result<Vec<VaultEntry>, CommandError> {
    let mut all = Vec::new();
    each(console, prefix, |entry| all.push(entry)).await?;
    Ok(all)
}

/// Like [`list`], within a bounded time. Without a quorum, it reads this node's last copy.
pub async fn list_or_last_copy(
    console: &ReadOnlyConsole,
    prefix: &str,
    timeout: Duration,
) -> Option<Vec<VaultEntry>> {
    let read = || optional_with_timeout(timeout, list(console, prefix));
    if let Some(entries) = read().await {
        return Some(entries);
    }
    // A gateway has no copy, and would report that there are no entries.
    let entries = ReadOnlyConsole::with_last_copy(read()).await;
    entries.filter(|entries| !entries.is_empty())
}

/// Like [`list`], with one page in memory at a time.
pub async fn each(
    console: &ReadOnlyConsole,
    prefix: &str,
    visit: impl FnMut(VaultEntry),
) -> Result<(), CommandError> {
    each_due(console, prefix, None, visit).await
}

/// Like [`each`]. With `due_ms`, it visits only the entries that are due before that time.
pub async fn each_due(
    console: &ReadOnlyConsole,
    prefix: &str,
    due_ms: Option<u64>,
    mut visit: impl FnMut(VaultEntry),
) -> Result<(), CommandError> {
    let mut after = None;
    loop {
        let page = request::ListVault {
            prefix: prefix.into(),
            after,
            due_ms,
        };
        let VaultEntries { entries, next } = console.read(page).await?;
        entries.into_iter().for_each(&mut visit);
        if next.is_none() {
            return Ok(());
        }
        after = next;
    }
}
