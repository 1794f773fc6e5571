//! Reads the vault of metadata.

use console::report::CommandError;
use console::{Console, unexpected_answer};
use protocol::metadata::{Operation, Reply, VaultEntry};

/// The entry of this name, with its secret.
pub(crate) async fn get(
    console: &Console,
    name: String,
) -> Result<Option<VaultEntry>, CommandError> {
    match console.read(Operation::VaultEntry { name }).await? {
        Reply::VaultEntry(entry) => Ok(entry),
        _ => Err(unexpected_answer("metadata")),
    }
}

/// The entries whose names begin with `prefix`, without their secrets.
pub(crate) async fn list(console: &Console, prefix: &str) -> Result<Vec<VaultEntry>, CommandError> {
    let mut all = Vec::new();
    each(console, prefix, |entry| all.push(entry)).await?;
    Ok(all)
}

/// As [`list`], with one page in memory at a time.
pub(crate) async fn each(
    console: &Console,
    prefix: &str,
    mut visit: impl FnMut(VaultEntry),
) -> Result<(), CommandError> {
    let mut after = None;
    loop {
        let page = Operation::ListVault {
            prefix: prefix.into(),
            after,
            due_ms: None,
        };
        let Reply::VaultEntries { entries, next } = console.read(page).await? else {
            return Err(unexpected_answer("metadata"));
        };
        entries.into_iter().for_each(&mut visit);
        if next.is_none() {
            return Ok(());
        }
        after = next;
    }
}
