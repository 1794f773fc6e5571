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
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let page = Operation::ListVault {
            prefix: prefix.into(),
            after,
            due_ms: None,
        };
        let Reply::VaultEntries { entries, next } = console.read(page).await? else {
            return Err(unexpected_answer("metadata"));
        };
        all.extend(entries);
        if next.is_none() {
            return Ok(all);
        }
        after = next;
    }
}
