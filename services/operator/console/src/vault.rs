//! Reads and writes the vault in the metadata service.

use crate::report::CommandError;
use crate::{Console, ReadOnlyConsole};
use protocol::metadata::reply::VaultEntries;
use protocol::metadata::{VaultEntry, VaultSecret, request};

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
