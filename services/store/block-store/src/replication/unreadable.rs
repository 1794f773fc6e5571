//! Blocks that are damaged or missing here, and that no other node could deliver. Metadata finds
//! their objects, and reports them to the operator.

use super::transfers::QUERY_TIMEOUT;
use super::{Replication, block_ref};
use crate::disk::Disk;
use crate::pins::LocalId;
use futures_util::future::join_all;
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, LIST_MAX};
use protocol::copies::{CopyAnswer, CopyCall};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The timeout of queries that `status` waits for, and of those to an unreachable node.
const SHORT_TIMEOUT: Duration = Duration::from_millis(400);
/// How many blocks are asked for at a time, if each needs a call of its own.
const RETRY_BATCH: usize = 64;

/// Unreadable blocks and their lengths: at most [`LIST_MAX`], which is enough to alert the
/// operator.
#[derive(Debug, Default)]
pub(super) struct UnreadableBlocks {
    /// The length is not part of the key, because it is unknown for a block whose file is in
    /// quarantine.
    lengths: BTreeMap<(BlockId, BlockLocation), u32>,
    last_retried: Option<BlockId>,
}

impl UnreadableBlocks {
    fn to_vec(&self) -> Vec<BlockRef> {
        let block = |(&(id, place), &length)| BlockRef { id, length, place };
        self.lengths.iter().map(block).collect()
    }

    /// The next batch of blocks that a standalone node has stored in packs, in rotation.
    fn next_records(&mut self) -> Vec<BlockRef> {
        let mut records = self.to_vec();
        records.retain(|block| block.place != BlockLocation::File);
        let retried = records.partition_point(|block| Some(block.id) <= self.last_retried);
        records.rotate_left(retried);
        records.truncate(RETRY_BATCH);
        self.last_retried = records.last().map(|block| block.id);
        records
    }
}

impl<D: Disk> Replication<D> {
    /// Records the result of a fetch.
    pub(crate) fn record_fetch<T>(&self, block: &BlockRef, fetched: &Result<T, BlockError>) {
        match fetched {
            Err(BlockError::NoSuchBlock | BlockError::Damaged | BlockError::TooFewCopies(_)) => {
                self.record_unreadable(block);
            }
            Err(_) => {}
            Ok(_) => self.record_readable(block),
        }
    }

    /// Records the referenced blocks among those that the start has cleared as torn. They count as
    /// unreadable until a reachable replica has them.
    pub(crate) async fn check_torn_blocks(&self) {
        for blocks in self.files.packs.torn_blocks.take().chunks(LIST_MAX) {
            let unreferenced = self
                .inquiries
                .unreferenced(blocks.to_vec(), Vec::new())
                .await;
            let referenced = blocks.iter().filter(|one| !unreferenced.contains(&one.id));
            referenced.for_each(|block| self.record_unreadable(block));
        }
    }

    pub(crate) fn record_unreadable(&self, block: &BlockRef) {
        let blocks = &mut self.unreadable.borrow_mut().lengths;
        if blocks.len() < LIST_MAX {
            blocks.insert((block.id, block.place), block.length);
        }
    }

    pub(crate) fn record_readable(&self, block: &BlockRef) {
        let blocks = &mut self.unreadable.borrow_mut().lengths;
        blocks.remove(&(block.id, block.place));
    }

    /// See [`protocol::block::BlockCall::ForgetDamage`].
    pub(crate) fn forget_damage(&self, blocks: &[BlockRef]) {
        for block in blocks {
            self.record_readable(block);
            match LocalId::from(block) {
                LocalId::ById(id) => self.files.forget_damage(&id),
                record => drop(self.shared.damage.borrow_mut().remove(&record)),
            }
        }
    }

    /// See [`protocol::block::BlockCall::Missing`].
    pub(crate) async fn find_missing(
        &self,
        blocks: Vec<BlockRef>,
    ) -> Result<Vec<BlockRef>, BlockError> {
        let mut missing = Vec::new();
        for block in blocks {
            let is_record = match block.place {
                BlockLocation::File => false,
                BlockLocation::Packed { pack, page } => {
                    let exists = self.packs.exists(&block.id, block.length, pack, page);
                    exists.await?
                }
            };
            if !is_record && self.files.length(&block.id)?.is_none() {
                missing.push(block);
            }
            tokio::task::yield_now().await;
        }
        // The caller fetches or restores the result, so a busy line must not pass for a loss.
        let ids = missing.iter().map(|block| block.id).collect();
        let elsewhere = self.find_on_replicas(ids, QUERY_TIMEOUT).await;
        missing.retain(|block| !elsewhere.contains(&block.id));
        Ok(missing)
    }

    /// See [`protocol::block::BlockCall::Unreadable`].
    pub(crate) async fn list_unreadable(&self) -> Vec<BlockRef> {
        if self.placement().is_none() {
            // No repair is attempted, so every damaged block is unreadable.
            for id in self.shared.damage.borrow().files() {
                self.record_unreadable(&block_ref(id, 1));
            }
        }
        let ids: BTreeSet<BlockId> = (self.unreadable.borrow().lengths.keys())
            .map(|key| key.0)
            .collect();
        let (local, absent): (BTreeSet<_>, _) = ids
            .into_iter()
            .partition(|id| self.has_block(id) == Ok(true));
        let elsewhere = self.find_on_replicas(absent, SHORT_TIMEOUT);
        let (elsewhere, ()) = tokio::join!(elsewhere, self.retry_records());
        let mut unreadable = self.unreadable.borrow_mut();
        (unreadable.lengths).retain(|(id, _), _| !local.contains(id) && !elsewhere.contains(id));
        unreadable.to_vec()
    }

    /// Forgets the blocks that a reachable replica has stored while it was standalone. It finds
    /// those only by their position, so [`Self::find_on_replicas`] misses them. Each block costs a
    /// call, so this ends after a batch without a success.
    async fn retry_records(&self) {
        let retries = async {
            loop {
                let records = self.unreadable.borrow_mut().next_records();
                let results = join_all(records.iter().map(|block| self.retry_record(block))).await;
                if !results.contains(&true) {
                    break;
                }
            }
        };
        let _ = tokio::time::timeout(SHORT_TIMEOUT, retries).await;
    }

    /// Returns whether a replica has the block.
    async fn retry_record(&self, block: &BlockRef) -> bool {
        let nodes = self.group_by_replica([&block.id]).into_keys();
        let nodes = nodes.filter(|node| self.supports_parts(node));
        let asked = nodes.map(async |node| {
            let key = self.fetch_key(&node, block).await;
            key.inspect(|_| self.record_readable(block)).is_some()
        });
        join_all(asked).await.contains(&true)
    }

    /// Returns the subset of `ids` (at most [`LIST_MAX`]) that another reachable replica has.
    async fn find_on_replicas(
        &self,
        ids: BTreeSet<BlockId>,
        timeout: Duration,
    ) -> BTreeSet<BlockId> {
        let blocks_by_node = self.group_by_replica(&ids);
        let requests = blocks_by_node.into_iter().map(|(node, blocks)| async move {
            let mut present: BTreeSet<BlockId> = blocks.iter().copied().collect();
            let call = CopyCall::Lacking { blocks };
            let timeout = match self.transfer_queue(&node).is_unreachable.get() {
                true => SHORT_TIMEOUT,
                false => timeout,
            };
            match self.call_peer(&node, call, timeout).await {
                Ok(CopyAnswer::Lacking { blocks, .. }) => {
                    present.retain(|id| !blocks.contains(id));
                    present
                }
                _ => BTreeSet::new(),
            }
        });
        join_all(requests).await.into_iter().flatten().collect()
    }
}
