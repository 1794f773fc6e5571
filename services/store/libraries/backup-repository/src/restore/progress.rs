//! Records the progress of a restore in a vault entry on the node. A rerun recognises the buckets
//! that an interrupted run created, because their hash keys derive from the entry's secret.

use crate::Result;
use crate::arguments::Arguments;
use crate::files::{decode, encode};
use crate::node::{Node, OWN_ENTRIES};
use crate::repository::Repository;
use crate::secret::Id;
use protocol::block::HashKey;
use protocol::metadata::{VaultEntry, VaultSecret};
use serde::{Deserialize, Serialize};

/// Persisted in the vault, so only append new variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Buckets are being created.
    Settings,
    /// Buckets, access keys and rights are being created.
    KeysAndSettings,
    /// Objects, lifecycle rules and quotas are being restored.
    Objects,
    Finished,
}

/// The value of the vault entry.
#[derive(Serialize, Deserialize)]
struct Checkpoint {
    stage: Stage,
    began_ms: u64,
    backup: String,
}

/// The name of the vault entry, unique per repository and bucket selection.
fn entry_name(repository: &Repository, arguments: &Arguments) -> Result<String> {
    let id = repository.id_of(&encode(&(&arguments.buckets, &arguments.name))?);
    Ok(format!("{OWN_ENTRIES}restore/{}", hex::encode(id)))
}

/// The checkpoint and the seed of an unfinished restore.
async fn read_checkpoint(node: &Node, name: &str) -> Result<Option<(Checkpoint, Id)>> {
    if let Some(entry) = node.vault_entry(name).await?
        && let stored = decode::<Checkpoint>(&entry.value)?
        && stored.stage != Stage::Finished
        && let VaultSecret::Plain(seed) = entry.secret
        && let Ok(seed) = seed.try_into()
    {
        return Ok(Some((stored, seed)));
    }
    Ok(None)
}

/// The backup that an interrupted run of the same command was restoring. A rerun must not switch to
/// a newer one, which could be a scheduled backup of the half-restored node.
pub(crate) async fn interrupted_backup(
    node: &Node,
    repository: &Repository,
    arguments: &Arguments,
) -> Result<Option<String>> {
    let found = read_checkpoint(node, &entry_name(repository, arguments)?).await?;
    let backup = found.map(|(stored, _)| stored.backup);
    Ok(backup.filter(|name| repository.backups().contains(name)))
}

/// Whether a restore of all buckets from this repository has finished.
pub(crate) async fn is_restored(node: &Node, repository: &Repository) -> Result<bool> {
    let name = entry_name(repository, &Arguments::default())?;
    match node.vault_entry(&name).await? {
        Some(entry) => Ok(decode::<Checkpoint>(&entry.value)?.stage == Stage::Finished),
        None => Ok(false),
    }
}

pub(super) struct Progress<'a> {
    /// `None` in a dry run.
    node: Option<&'a Node>,
    name: String,
    backup: String,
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
        backup: &str,
        with_keys: bool,
    ) -> Result<Self> {
        let mut progress = Self {
            node: (!arguments.is_dry_run).then_some(node),
            name: entry_name(repository, arguments)?,
            backup: backup.into(),
            seed: runtime::random(),
            stage: Stage::Settings,
            began_ms: runtime::unix_ms(),
        };
        if let Some((stored, seed)) = read_checkpoint(node, &progress.name).await? {
            (progress.stage, progress.began_ms, progress.seed) =
                (stored.stage, stored.began_ms, seed);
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
            value: encode(&Checkpoint {
                stage,
                began_ms: self.began_ms,
                backup: self.backup.clone(),
            })?,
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
