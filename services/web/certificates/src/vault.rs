//! The cluster's vault: certificates with their keys, and the ACME account.

use protocol::metadata::request::{self, DeleteVaultEntry, ListVault, PutVaultEntry};
use protocol::metadata::scope::VAULT;
use protocol::metadata::{Call, Metadata, MetadataError, Request, VaultEntry, VaultSecret, reply};
use runtime::{Bus, Link};

type ValueAndKey = (Vec<u8>, Vec<u8>);

/// The connection to metadata. Errors are messages for the log.
pub(crate) struct Vault(Link<Metadata>);

impl Vault {
    pub(crate) fn new(bus: Bus) -> Self {
        Self(Link::in_scope(bus, "metadata", VAULT))
    }

    /// An entry with its secret.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<VaultEntry>, String> {
        let name = name.to_owned();
        read(&self.0, request::VaultEntry { name }).await
    }

    /// The value and the private key of an entry.
    pub(crate) async fn get_with_key(&self, name: &str) -> Result<Option<ValueAndKey>, String> {
        Ok(self.get(name).await?.and_then(|entry| match entry.secret {
            VaultSecret::Plain(key) => Some((entry.value, key)),
            _ => None,
        }))
    }

    /// One page of the entries with a prefix, without their secrets. With `due_ms`, it has only
    /// those that are due before that time, among at most 1,000.
    pub(crate) async fn page(
        &self,
        prefix: &str,
        after: Option<String>,
        due_ms: Option<u64>,
    ) -> Result<reply::VaultEntries, String> {
        let prefix = prefix.into();
        read(
            &self.0,
            ListVault {
                prefix,
                after,
                due_ms,
            },
        )
        .await
    }

    /// The entries with a prefix that are due at this time, without their values.
    pub(crate) async fn due(&self, prefix: &str, now_ms: u64) -> Result<Vec<VaultEntry>, String> {
        let (mut due, mut after) = (Vec::new(), None);
        loop {
            let reply::VaultEntries { entries, next } =
                self.page(prefix, after, Some(now_ms)).await?;
            due.extend(entries.into_iter().map(|entry| VaultEntry {
                value: Vec::new(),
                ..entry
            }));
            after = next;
            if after.is_none() {
                return Ok(due);
            }
        }
    }

    /// Writes an entry with compare-and-swap on its revision; `false` if another node has changed
    /// it since the caller read it.
    pub(crate) async fn put(&self, entry: VaultEntry) -> Result<bool, String> {
        self.change(PutVaultEntry(entry)).await
    }

    /// Removes an entry, with the same compare-and-swap as [`Vault::put`].
    pub(crate) async fn delete(&self, name: String, revision: u64) -> Result<bool, String> {
        self.change(DeleteVaultEntry { name, revision }).await
    }

    async fn change<R: Request<Reply = ()>>(&self, change: R) -> Result<bool, String> {
        let answered = self.0.call(&Call::from(change)).await;
        let (answer, _) = answered.map_err(|error| format!("metadata: {error}"))?;
        match answer.result.and_then(R::unpack) {
            Ok(()) => Ok(true),
            Err(MetadataError::PreconditionFailed) => Ok(false),
            Err(error) => Err(format!("metadata: {error}")),
        }
    }
}

/// Sends a request that is safe to repeat.
pub(crate) async fn read<R: Request>(
    link: &Link<Metadata>,
    request: R,
) -> Result<R::Reply, String> {
    let answered = link.repeat(&Call::from(request)).await;
    let (answer, _) = answered.map_err(|error| format!("metadata: {error}"))?;
    let reply = answer.result.and_then(R::unpack);
    reply.map_err(|error| format!("metadata: {error}"))
}

/// Builds a new entry, with revision 0.
pub(crate) fn new_entry(name: &str, value: &[u8], key: Vec<u8>) -> VaultEntry {
    VaultEntry {
        name: name.into(),
        revision: 0,
        value: value.into(),
        due_ms: None,
        secret: VaultSecret::Plain(key),
    }
}
