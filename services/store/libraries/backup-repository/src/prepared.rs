//! The mark of a cluster that was empty before `trousseau apply`. The first restore of another
//! cluster's backup treats it as new, although it has buckets, keys, groups and applications.

use crate::Result;
use crate::files::{decode, encode};
use crate::node::Node;
use protocol::metadata::{VaultEntry, VaultSecret};
use serde::{Deserialize, Serialize};

/// Backups omit this entry, because of its prefix.
const ENTRY: &str = "backup/prepared";
/// Afterwards, the cluster counts as in use.
const LIFETIME_MS: u64 = 7 * 24 * 3_600_000;

/// The value of the mark. The default has expired.
#[derive(Default, Serialize, Deserialize)]
pub struct Prepared {
    until_ms: u64,
    /// The declared applications.
    pub(crate) applications: Vec<String>,
}

impl Prepared {
    /// Marks an empty cluster that is about to get these applications.
    pub async fn begin(node: &Node, applications: Vec<String>) -> Result<()> {
        let until_ms = runtime::unix_ms() + LIFETIME_MS;
        Self {
            until_ms,
            applications,
        }
        .store(node)
        .await
    }

    /// Removes the mark, after the applications have been restored.
    pub async fn finish(node: &Node) -> Result<()> {
        Self::default().store(node).await
    }

    pub(crate) async fn read(node: &Node) -> Result<Option<Self>> {
        let entry = node.vault_entry(ENTRY).await?;
        let mark = entry
            .map(|entry| decode::<Self>(&entry.value))
            .transpose()?;
        Ok(mark.filter(|mark| runtime::unix_ms() < mark.until_ms))
    }

    async fn store(&self, node: &Node) -> Result<()> {
        let entry = VaultEntry {
            name: ENTRY.into(),
            revision: node.vault_entry(ENTRY).await?.map_or(0, |old| old.revision),
            value: encode(self)?,
            due_ms: None,
            secret: VaultSecret::Plain(Vec::new()),
        };
        node.put_vault_entry(entry).await
    }
}
