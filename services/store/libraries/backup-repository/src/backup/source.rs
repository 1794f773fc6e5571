//! Reads the versions of a snapshot in order: all of them, or those of the keys that have changed.

use super::read_ahead::small_block;
use crate::node::Node;
use crate::{Result, with_context};
use protocol::block::BlockRef;
use protocol::metadata::request::{ReadJournal, SnapshotKeys};
use protocol::metadata::{
    AfterVersion, BucketId, JournalPosition, MetadataError, SNAPSHOT_KEYS_MAX, StoredVersion,
};
use std::collections::{BTreeSet, VecDeque};

/// The memory for the changed keys of a bucket. If they need more, the whole bucket is read.
const CHANGED_BYTES_MAX: usize = 128 << 20;
/// The memory that a key needs in addition to its text.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The keys that have changed since a position, in order. `None` if they are unknown or too many.
pub(super) async fn changed_keys(
    node: &Node,
    bucket: BucketId,
    since: JournalPosition,
) -> Result<Option<Vec<String>>> {
    let (mut keys, mut bytes, mut next) = (BTreeSet::new(), 0, Some(since));
    while let Some(since) = next {
        let page = match node.try_get(ReadJournal { bucket, since }).await? {
            Err(MetadataError::PreconditionFailed) => return Ok(None),
            page => page.map_err(with_context("the node"))?,
        };
        for key in page.keys {
            let size = key.len() + KEY_OVERHEAD_BYTES;
            if keys.insert(key) {
                bytes += size;
            }
        }
        if bytes > CHANGED_BYTES_MAX {
            return Ok(None);
        }
        next = page.next;
    }
    Ok(Some(keys.into_iter().collect()))
}

/// A cursor over the versions in a snapshot.
pub(super) struct Source<'a> {
    node: &'a Node,
    bucket: BucketId,
    snapshot: u64,
    /// The keys to read, in order; `None` for all.
    keys: Option<Vec<String>>,
    /// The number of `keys` that have been read.
    keys_read: usize,
    after: Option<AfterVersion>,
    page: VecDeque<StoredVersion>,
    is_last_page: bool,
    /// See [`Self::take_small_blocks`].
    small_blocks: Vec<BlockRef>,
}

impl<'a> Source<'a> {
    /// Reads the first page.
    pub(super) async fn open(
        node: &'a Node,
        (bucket, snapshot): (BucketId, u64),
        keys: Option<Vec<String>>,
    ) -> Result<Self> {
        let mut source = Self {
            node,
            bucket,
            snapshot,
            keys,
            keys_read: 0,
            after: None,
            page: VecDeque::new(),
            is_last_page: false,
            small_blocks: Vec::new(),
        };
        source.read_page().await?;
        Ok(source)
    }

    /// Whether it covers only the keys that have changed.
    pub(super) fn is_partial(&self) -> bool {
        self.keys.is_some()
    }

    /// Whether it covers a key from `first` up to and including `last`; `None` is unbounded.
    pub(super) fn covers_any(&self, first: &str, last: Option<&str>) -> bool {
        self.keys.as_ref().is_none_or(|keys| {
            let next = keys.get(keys.partition_point(|key| key.as_str() < first));
            next.is_some_and(|key| last.is_none_or(|last| key.as_str() <= last))
        })
    }

    pub(super) fn covers(&self, key: &str) -> bool {
        self.covers_any(key, Some(key))
    }

    /// The blocks of the current page that can be read ahead. Each is returned once.
    pub(super) fn take_small_blocks(&mut self) -> Vec<BlockRef> {
        std::mem::take(&mut self.small_blocks)
    }

    /// The next version, unless its key comes after `last`.
    pub(super) async fn next_until(&mut self, last: Option<&str>) -> Result<Option<StoredVersion>> {
        while self.page.is_empty() && !self.is_last_page {
            self.read_page().await?;
        }
        let is_later = |(next, last): (&StoredVersion, &str)| next.key.as_str() > last;
        Ok(match self.page.front().zip(last).is_some_and(is_later) {
            true => None,
            false => self.page.pop_front(),
        })
    }

    async fn read_page(&mut self) -> Result<()> {
        let (bucket, snapshot, after) = (self.bucket, self.snapshot, self.after.take());
        let (versions, next) = match &self.keys {
            None => self.node.versions(bucket, snapshot, after).await?,
            Some(all) => {
                let keys = all.iter().skip(self.keys_read).take(SNAPSHOT_KEYS_MAX);
                let request = SnapshotKeys {
                    bucket,
                    snapshot,
                    keys: keys.cloned().collect(),
                    after,
                };
                let page = self.node.get(request).await?;
                (page.versions, page.next)
            }
        };
        if next.is_none() {
            self.keys_read += SNAPSHOT_KEYS_MAX;
            self.is_last_page = self.keys_read >= self.keys.as_ref().map_or(0, Vec::len);
        }
        self.small_blocks = versions.iter().filter_map(small_block).collect();
        (self.page, self.after) = (versions.into(), next);
        Ok(())
    }
}
