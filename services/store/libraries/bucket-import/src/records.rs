//! The state of each bucket's import, in the vault.

use crate::{Failure, Node, Result, with_context};
use protocol::import::{UNFINISHED_PREFIX, VAULT_PREFIX};
use protocol::metadata::request::{DeleteVaultEntry, ListVault, PutVaultEntry};
use protocol::metadata::{BucketId, VaultEntry, VaultSecret};
use s3_client::Account;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An unfinished import of one bucket. `status` reads `bucket`, `endpoint` and `node`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The name of the bucket here.
    pub bucket: String,
    /// Its name in the old store.
    pub source: String,
    /// Whether versioning is or was enabled in the old store.
    pub is_versioned: bool,
    /// Whether the old store is MinIO, whose listings can omit objects.
    #[serde(default)]
    pub(crate) is_minio: bool,
    /// Whether a pass has copied all objects.
    pub is_copied: bool,
    /// The node whose `importer` serves read-through requests; `None` if read-through is off.
    pub node: Option<String>,
    /// Private CA certificates in PEM. Set only for a read-through bucket.
    pub authorities: String,
    pub(crate) endpoint: String,
    region: String,
    access_key: String,
    /// Stored encrypted, and only for a read-through bucket.
    #[serde(skip)]
    secret_key: String,
    /// When the old bucket was created. It identifies the bucket if the store's address changes.
    pub(crate) created_ms: Option<u64>,
    /// For each setting that was carried over, its fingerprints in the old store and in this one.
    pub(crate) settings: BTreeMap<String, (String, String)>,
    #[serde(skip)]
    revision: u64,
}

impl Record {
    /// `None` if the bucket has no unfinished import.
    pub async fn load(node: &Node, bucket: BucketId) -> Result<Option<Self>> {
        let entry = node.vault_entry(&unfinished(bucket)).await?;
        entry.map(Self::decode).transpose()
    }

    /// All unfinished imports, without their secrets.
    pub(crate) async fn all(node: &Node) -> Result<Vec<Self>> {
        let (mut records, mut after) = (Vec::new(), None);
        loop {
            let list = ListVault {
                prefix: UNFINISHED_PREFIX.into(),
                after,
                due_ms: None,
            };
            let page = node.get(list).await?;
            for entry in page.entries {
                records.push(Self::decode(entry)?);
            }
            after = page.next;
            if after.is_none() {
                return Ok(records);
            }
        }
    }

    fn decode(entry: VaultEntry) -> Result<Self> {
        let record: Self =
            serde_json::from_slice(&entry.value).map_err(with_context(&entry.name))?;
        Ok(Self {
            revision: entry.revision,
            secret_key: match entry.secret {
                VaultSecret::Plain(secret) => String::from_utf8_lossy(&secret).into(),
                _ => String::new(),
            },
            ..record
        })
    }

    /// The account used for read-through requests to the old store.
    pub fn account(&self) -> Account {
        Account {
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            access_key: self.access_key.clone(),
            secret_key: self.secret_key.clone(),
            session_token: None,
        }
    }

    /// Fails unless this is the bucket that the import started from. Otherwise a pass would remove
    /// every object that the other bucket lacks.
    pub(crate) fn check_source(
        &self,
        endpoint: &str,
        name: &str,
        created_ms: Option<u64>,
    ) -> Result<()> {
        let has_same_name = self.endpoint == endpoint && self.source == name;
        let is_same = match self.created_ms.zip(created_ms) {
            Some((before, now)) => before == now,
            None => has_same_name,
        };
        let url = format!("{}/{}", self.endpoint, self.source);
        match (is_same, has_same_name) {
            (true, _) => Ok(()),
            (false, true) => Err(Failure(format!(
                "{url} has been replaced by another bucket since the import began; --abort keeps what was copied"
            ))),
            (false, false) => Err(Failure(format!(
                "it is being imported from {url}; finish or abort that first"
            ))),
        }
    }

    pub(crate) fn read_through(&mut self, node: &str, account: Account, authorities: &str) {
        (self.node, self.authorities) = (Some(node.into()), authorities.into());
        (self.endpoint, self.region) = (account.endpoint, account.region);
        (self.access_key, self.secret_key) = (account.access_key, account.secret_key);
    }

    /// Fails if another command has changed the record since it was loaded.
    pub(crate) async fn save(&mut self, node: &Node, bucket: BucketId) -> Result<()> {
        let entry = VaultEntry {
            name: unfinished(bucket),
            revision: self.revision,
            value: serde_json::to_vec(self).map_err(with_context(&self.bucket))?,
            due_ms: None,
            secret: VaultSecret::Plain(self.secret_key.clone().into()),
        };
        let saved = node.try_get(PutVaultEntry(entry)).await?;
        saved.map_err(|error| {
            Failure(format!(
                "cannot record the import ({error}); does another one run?"
            ))
        })?;
        self.revision += 1;
        Ok(())
    }
}

/// Whether an import of the bucket has finished. A second import would bring back objects deleted
/// since.
pub(crate) async fn is_finished(node: &Node, bucket: BucketId) -> Result<bool> {
    Ok(node.vault_entry(&finished(bucket)).await?.is_some())
}

pub(crate) async fn set_finished(node: &Node, bucket: BucketId, is_set: bool) -> Result<()> {
    delete(node, finished(bucket)).await?;
    let entry = VaultEntry {
        name: finished(bucket),
        revision: 0,
        value: Vec::new(),
        due_ms: None,
        secret: VaultSecret::Plain(Vec::new()),
    };
    match is_set {
        true => node.get(PutVaultEntry(entry)).await,
        false => Ok(()),
    }
}

/// Deletes the record of an unfinished import, with its secret.
pub(crate) async fn forget(node: &Node, bucket: BucketId) -> Result<()> {
    delete(node, unfinished(bucket)).await
}

async fn delete(node: &Node, name: String) -> Result<()> {
    match node.vault_entry(&name).await? {
        Some(VaultEntry { revision, .. }) => node.get(DeleteVaultEntry { name, revision }).await,
        None => Ok(()),
    }
}

fn unfinished(bucket: BucketId) -> String {
    format!("{UNFINISHED_PREFIX}{}", bucket.0)
}

fn finished(bucket: BucketId) -> String {
    format!("{VAULT_PREFIX}finished/{}", bucket.0)
}
