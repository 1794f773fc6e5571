//! Reads and writes JSON records in the vault.

use protocol::metadata::{
    Call, Metadata, MetadataError, Request, VaultEntry, VaultSecret, request,
};
use runtime::Link;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A connection to metadata.
pub trait Registry {
    /// Makes one call. It may repeat a call whose response was lost.
    fn ask<R: Request>(&self, request: R) -> impl Future<Output = Result<R::Reply, MetadataError>>;
}

impl Registry for Link<Metadata> {
    async fn ask<R: Request>(&self, request: R) -> Result<R::Reply, MetadataError> {
        let answer = self.repeat(&Call::from(request)).await;
        let (answer, _) = answer.map_err(|error| MetadataError::Unavailable(error.to_string()))?;
        answer.result.and_then(R::unpack)
    }
}

/// A record and its revision, which is 0 if there is no entry.
pub async fn read<T: DeserializeOwned>(
    registry: &impl Registry,
    name: &str,
) -> Result<(Option<T>, u64), MetadataError> {
    let name = name.into();
    match registry.ask(request::VaultEntry { name }).await? {
        Some(entry) => Ok((Some(decode(&entry)?), entry.revision)),
        None => Ok((None, 0)),
    }
}

/// All records below a prefix, each with the rest of its name.
pub async fn list<T: DeserializeOwned>(
    registry: &impl Registry,
    prefix: &str,
) -> Result<Vec<(String, T)>, MetadataError> {
    let (mut records, mut after) = (Vec::new(), None);
    loop {
        let page = registry.ask(listing(prefix, after)).await?;
        for entry in &page.entries {
            let name = entry.name.strip_prefix(prefix).unwrap_or_default();
            records.push((name.to_owned(), decode(entry)?));
        }
        after = page.next;
        if after.is_none() {
            return Ok(records);
        }
    }
}

/// Stores a record. `PreconditionFailed` if the entry no longer has this revision.
pub async fn write(
    registry: &impl Registry,
    name: &str,
    revision: u64,
    record: &impl Serialize,
) -> Result<(), MetadataError> {
    let value = serde_json::to_vec(record);
    let entry = VaultEntry {
        name: name.into(),
        revision,
        value: value.map_err(|error| MetadataError::Refused(error.to_string()))?,
        due_ms: None,
        secret: VaultSecret::Plain(Vec::new()),
    };
    registry.ask(request::PutVaultEntry(entry)).await
}

/// Deletes an entry, if it exists. It needs no right to read the entry's secret.
pub async fn delete(registry: &impl Registry, name: &str) -> Result<(), MetadataError> {
    let page = registry.ask(listing(name, None)).await?;
    match page.entries.into_iter().find(|entry| entry.name == name) {
        Some(VaultEntry { name, revision, .. }) => {
            let deletion = request::DeleteVaultEntry { name, revision };
            registry.ask(deletion).await
        }
        None => Ok(()),
    }
}

fn listing(prefix: &str, after: Option<String>) -> request::ListVault {
    request::ListVault {
        prefix: prefix.into(),
        after,
        due_ms: None,
    }
}

/// The record in an entry.
pub fn decode<T: DeserializeOwned>(entry: &VaultEntry) -> Result<T, MetadataError> {
    let damaged = |_| MetadataError::Refused(format!("the record {} is damaged", entry.name));
    serde_json::from_slice(&entry.value).map_err(damaged)
}
