//! Blocks that are damaged or missing here, and that no other node could deliver. Metadata finds
//! their objects, and reports them to the operator.

use super::{Fetched, Replication, file};
use crate::disk::Disk;
use crate::pins::LocalId;
use futures_util::future::join_all;
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, LIST_MAX};
use protocol::copies::{CopyAnswer, CopyCall};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long another node may take to answer whether it has the blocks by now.
const ASK_WITHIN: Duration = Duration::from_millis(400);

/// The length of at most [`LIST_MAX`] blocks, which is enough to alarm the operator. The length is
/// not part of the key, because it is unknown for a block whose file is in quarantine.
#[derive(Debug, Default)]
pub(super) struct Unreadable(BTreeMap<(BlockId, BlockLocation), u32>);

impl<D: Disk> Replication<D> {
    /// Notes the result of a fetch.
    pub(crate) fn note_fetch(&self, block: &BlockRef, fetched: &Result<Fetched, BlockError>) {
        match fetched {
            Err(BlockError::NoSuchBlock | BlockError::Damaged | BlockError::TooFewCopies(_)) => {
                self.note_unreadable(block);
            }
            Err(_) => {}
            Ok(_) => self.note_readable(block),
        }
    }

    pub(crate) fn note_unreadable(&self, block: &BlockRef) {
        let Unreadable(blocks) = &mut *self.unreadable.borrow_mut();
        if blocks.len() < LIST_MAX {
            blocks.insert((block.id, block.place), block.length);
        }
    }

    pub(crate) fn note_readable(&self, block: &BlockRef) {
        let Unreadable(blocks) = &mut *self.unreadable.borrow_mut();
        blocks.remove(&(block.id, block.place));
    }

    /// See [`protocol::block::BlockCall::ForgetDamage`].
    pub(crate) fn forget_damage(&self, blocks: &[BlockRef]) {
        for block in blocks {
            self.note_readable(block);
            match LocalId::from(block) {
                LocalId::File(id) => self.files.forget_damage(&id),
                record => drop(self.shared.damaged.borrow_mut().remove(&record)),
            }
        }
    }

    /// See [`protocol::block::BlockCall::Missing`].
    pub(crate) async fn missing(&self, blocks: Vec<BlockRef>) -> Result<Vec<BlockRef>, BlockError> {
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
        let elsewhere = self
            .found_elsewhere(missing.iter().map(|block| block.id).collect())
            .await;
        missing.retain(|block| !elsewhere.contains(&block.id));
        Ok(missing)
    }

    /// See [`protocol::block::BlockCall::Unreadable`].
    pub(crate) async fn unreadable(&self) -> Vec<BlockRef> {
        if self.placement().is_none() {
            // No repair is attempted, so every damaged block is unreadable.
            for id in self.shared.damaged.borrow().files() {
                self.note_unreadable(&file(id, 1));
            }
        }
        let asked: BTreeSet<BlockId> = self.unreadable.borrow().0.keys().map(|key| key.0).collect();
        let (here, absent): (BTreeSet<_>, _) =
            asked.into_iter().partition(|id| self.has(id) == Ok(true));
        let elsewhere = self.found_elsewhere(absent).await;
        let Unreadable(blocks) = &mut *self.unreadable.borrow_mut();
        blocks.retain(|(id, _), _| !here.contains(id) && !elsewhere.contains(id));
        let block = |(&(id, place), &length)| BlockRef { id, length, place };
        blocks.iter().map(block).collect()
    }

    /// Those of at most [`LIST_MAX`] blocks that another reachable replica has.
    async fn found_elsewhere(&self, ids: BTreeSet<BlockId>) -> BTreeSet<BlockId> {
        let mut of_nodes: BTreeMap<String, Vec<BlockId>> = BTreeMap::new();
        for id in ids {
            if let Some(replicas) = self.replicas(&id) {
                for node in replicas.others() {
                    let blocks = of_nodes.entry(replicas.name(node).to_owned());
                    blocks.or_default().push(id);
                }
            }
        }
        let asking = of_nodes.into_iter().map(|(node, blocks)| async move {
            let mut there: BTreeSet<BlockId> = blocks.iter().copied().collect();
            let call = CopyCall::Lacking { blocks };
            match self.call_peer(&node, call, ASK_WITHIN).await {
                Ok(CopyAnswer::Lacking { blocks, .. }) => {
                    there.retain(|id| !blocks.contains(id));
                    there
                }
                _ => BTreeSet::new(),
            }
        });
        join_all(asking).await.into_iter().flatten().collect()
    }
}
