//! The stage of a restore, in the node's vault. It tells a repeated command which buckets the
//! interrupted one has created: their hash keys derive from the secret of the entry.

use crate::Result;
use crate::arguments::Arguments;
use crate::files::{decode, encode};
use crate::node::{Node, OWN_ENTRIES};
use crate::repository::Repository;
use crate::secret::{Id, random};
use protocol::block::HashKey;
use protocol::metadata::{VaultEntry, VaultSecret};
use serde::{Deserialize, Serialize};

/// Stored in the vault: add variants at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Buckets are being created.
    Settings,
    /// The same, with access keys and rights.
    KeysAndSettings,
    /// Objects, lifecycle rules and quotas remain.
    Objects,
    Finished,
}

pub(super) struct Progress<'a> {
    /// `None` in a dry run.
    node: Option<&'a Node>,
    /// One entry for each repository and choice of buckets.
    name: String,
    seed: Id,
    pub(super) stage: Stage,
    /// When the first attempt began, in milliseconds since 1970.
    pub(super) began_ms: u64,
}

impl<'a> Progress<'a> {
    /// Continues an interrupted restore, or begins a new one.
    pub(super) async fn begin(
        node: &'a Node,
        repository: &Repository,
        arguments: &Arguments,
        with_keys: bool,
    ) -> Result<Self> {
        let id = repository.id_of(&encode(&(&arguments.buckets, &arguments.name))?);
        let mut progress = Self {
            node: Some(node).filter(|_| !arguments.is_dry_run),
            name: format!("{OWN_ENTRIES}restore/{}", hex::encode(id)),
            seed: random()?,
            stage: Stage::Settings,
            began_ms: runtime::unix_ms(),
        };
        if let Some(entry) = node.vault_entry(&progress.name).await?
            && let (stage, began_ms) = decode(&entry.value)?
            && stage != Stage::Finished
            && let VaultSecret::Plain(seed) = entry.secret
            && let Ok(seed) = seed.try_into()
        {
            (progress.stage, progress.began_ms, progress.seed) = (stage, began_ms, seed);
        }
        let stage = match progress.stage {
            Stage::Settings if with_keys => Stage::KeysAndSettings,
            stage => stage,
        };
        progress.advance(stage).await?;
        Ok(progress)
    }

    pub(super) async fn advance(&mut self, stage: Stage) -> Result<()> {
        self.stage = stage;
        let Some(node) = self.node else {
            return Ok(());
        };
        let known = node.vault_entry(&self.name).await?;
        let entry = VaultEntry {
            name: self.name.clone(),
            revision: known.map_or(0, |entry| entry.revision),
            value: encode(&(stage, self.began_ms))?,
            due_ms: None,
            secret: VaultSecret::Plain(self.seed.into()),
        };
        node.put_vault_entry(entry).await
    }

    /// The hash key of a bucket that this restore creates.
    pub(super) fn hash_key(&self, bucket: &str) -> HashKey {
        HashKey(*blake3::keyed_hash(&self.seed, bucket.as_bytes()).as_bytes())
    }
}
