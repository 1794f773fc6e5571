//! What a backup can take over from the previous one: each bucket's lists of objects, with the
//! position in the bucket's journal up to which they are current.

use crate::files::{INDEX, decode, encode};
use crate::node::{Node, OWN_ENTRIES};
use crate::record_parts::Detail;
use crate::records::{Backup, BucketCopy, Scope, VersionCopy};
use crate::repository::Repository;
use crate::{Result, catalog};
use protocol::cluster::{NodeKey, Roster};
use protocol::metadata::{Bucket, BucketId, JournalPosition, VaultEntry, VaultSecret, request};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// What a backup leaves for the next one.
#[derive(Serialize, Deserialize)]
struct Bookmarks {
    /// The members of the cluster. A node that joins later may have run a release that does not
    /// write journals. If one is gone, a recovery may have undone changes that the copy has.
    members: Vec<NodeKey>,
    /// The index files. While all of them exist, the loss of any pack is noticed.
    indexes: Vec<String>,
    /// In the order of the backup's buckets.
    buckets: Vec<Option<Bookmark>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Bookmark {
    /// The copy has all changes before this position, and perhaps some later ones.
    pub(super) position: JournalPosition,
    /// The last key of each chunk but the last.
    pub(super) boundaries: Vec<String>,
}

/// A bucket in the previous backup.
pub(super) struct SavedBucket {
    pub(super) copy: BucketCopy,
    pub(super) bookmark: Bookmark,
}

impl SavedBucket {
    /// Whether it has a version of this key.
    pub(super) fn contains(&self, repository: &mut Repository, key: &str) -> Result<bool> {
        let boundaries = &self.bookmark.boundaries;
        let position = boundaries.partition_point(|last| last.as_str() < key);
        let Some(chunk) = self.copy.chunks.get(position) else {
            return Ok(false);
        };
        let versions = VersionCopy::read_chunk(repository, chunk)?;
        Ok(versions.is_some_and(|all| all.iter().any(|one| one.version.key == key)))
    }
}

/// The buckets of the previous backup whose data is complete.
#[derive(Default)]
pub(super) struct Baseline {
    members: Vec<NodeKey>,
    buckets: HashMap<BucketId, SavedBucket>,
    /// The index files of the previous backup, if they still cover all its data.
    indexes: Option<Vec<String>>,
}

impl Baseline {
    pub(super) async fn load(
        node: &Node,
        repository: &mut Repository,
        scope: &Scope,
    ) -> Result<Self> {
        if node.is_before_0_4() {
            return Ok(Self::default());
        }
        // A leader before release 0.4 refuses the call, but then no journal is used either.
        let roster = node.try_get(request::Roster).await?;
        let members = roster.iter().flatten().flat_map(Roster::members);
        let mut baseline = Self {
            members: members.map(|member| member.key).collect(),
            ..Self::default()
        };
        let Some((backup, bookmarks)) = previous(repository, scope)? else {
            return Ok(baseline);
        };
        if roster.is_err() || baseline.members != bookmarks.members {
            return Ok(baseline);
        }
        let indexes = repository.files.names(INDEX);
        let exists = |name| indexes.binary_search(name).is_ok();
        let is_intact = backup.unsaved() == 0
            && repository.found_damage.is_empty()
            && bookmarks.indexes.iter().all(exists);
        baseline.indexes = is_intact.then_some(bookmarks.indexes);
        for (copy, bookmark) in backup.buckets.into_iter().zip(bookmarks.buckets) {
            if let Some(bookmark) = bookmark
                && (is_intact || is_complete(repository, &copy)?)
            {
                let saved = SavedBucket { copy, bookmark };
                baseline.buckets.insert(saved.copy.bucket.id, saved);
            }
        }
        Ok(baseline)
    }

    pub(super) fn take(&mut self, bucket: &Bucket) -> Option<SavedBucket> {
        let saved = self.buckets.remove(&bucket.id)?;
        (saved.copy.bucket.hash_key == bucket.hash_key).then_some(saved)
    }

    /// The vault entry for the next backup. The repository must have been flushed.
    pub(super) fn into_entry(
        self,
        repository: &Repository,
        buckets: Vec<Option<Bookmark>>,
        is_unchanged: bool,
    ) -> Result<VaultEntry> {
        // The parts of the previous record have added an index file. Naming it would change a part
        // of this record, and so add another one.
        let indexes = self.indexes.filter(|_| is_unchanged);
        let bookmarks = Bookmarks {
            members: self.members,
            indexes: indexes.unwrap_or_else(|| repository.files.names(INDEX)),
            buckets,
        };
        Ok(VaultEntry {
            name: entry_name(),
            revision: 0,
            value: encode(&bookmarks)?,
            due_ms: None,
            secret: VaultSecret::Plain(Vec::new()),
        })
    }
}

/// Release 0.3 ignores this entry of a backup's vault, but could not read a record with a new field.
fn entry_name() -> String {
    format!("{OWN_ENTRIES}bookmarks")
}

/// The newest backup of this series, if it has bookmarks.
fn previous(repository: &mut Repository, scope: &Scope) -> Result<Option<(Backup, Bookmarks)>> {
    for name in repository.backups().iter().rev() {
        // An unreadable record must not prevent a new backup.
        if let Ok(Some(head)) = catalog::read(repository, name, Detail::Head)
            && head.scope.is_some_and(|old| old.is_same_series(scope))
            && let Ok(Some(backup)) = catalog::read(repository, name, Detail::Buckets)
        {
            let name = entry_name();
            let entry = backup.vault.iter().find(|entry| entry.name == name);
            let bookmarks = entry.map(|entry| decode(&entry.value)).transpose()?;
            return Ok(bookmarks.map(|bookmarks| (backup, bookmarks)));
        }
    }
    Ok(None)
}

/// Whether the repository has both copies of each chunk, and all blocks.
fn is_complete(repository: &mut Repository, copy: &BucketCopy) -> Result<bool> {
    for chunk in &copy.chunks {
        let Some(versions) = VersionCopy::read_chunk(repository, chunk)? else {
            return Ok(false);
        };
        for version in versions {
            if !version.is_complete(repository)? {
                return Ok(false);
            }
        }
        if !repository.has_twice(chunk)? {
            return Ok(false);
        }
    }
    Ok(true)
}
