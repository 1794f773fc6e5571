//! Removal of unreferenced blocks, in three steps:
//!
//! 1. Condemn marks blocks that are not pinned.
//! 2. The caller checks which of them the shards refer to.
//! 3. Delete removes the unreferenced ones that are still marked.
//!
//! In a cluster each node sweeps its own disk. No referenced block is removed, because:
//!
//! 1. Condemn begins a new epoch after it has set its marks.
//! 2. Every response that reports a block as present removes its mark, and contains the current
//!    epoch.
//! 3. So if a write relies on a response about a block that is still marked, that response came
//!    before the mark, and its epoch is earlier.
//! 4. Before the caller checks the references, it makes the shards refuse any further write whose
//!    witness has an earlier epoch.
//! 5. So a marked block without references after the check never gains a reference.

use crate::disk::Disk;
use crate::limits::check_list;
use crate::packs::{RecordSearch, WalkStep};
use crate::pins::{LocalId, SessionId};
use crate::store::Store;
use protocol::block::{
    BLOCK_BYTES_MAX, BlockAnswer, BlockError, BlockId, BlockLocation, BlockRef, LIST_MAX,
};
use std::collections::BTreeSet;

/// The maximum number of directories and record headers that one CondemnNext examines.
const STEPS_MAX: u32 = 4_096;
/// Files to examine before yielding to other tasks.
const FILES_PER_YIELD: usize = 32;

/// The state of one CondemnNext.
struct Walk {
    session: SessionId,
    limit: usize,
    search: RecordSearch,
    found: Vec<BlockRef>,
    /// The last block that was examined.
    cursor: Option<BlockRef>,
}

impl Walk {
    fn is_done(&self) -> bool {
        self.found.len() >= self.limit || self.search.budget == 0
    }
}

impl<D: Disk> Store<D> {
    /// Lists the next blocks that are not pinned: files by id, then records by pack and page. A
    /// standalone node also marks them.
    pub(crate) async fn condemn_next(
        &self,
        session: SessionId,
        after: Option<BlockRef>,
        limit: u32,
    ) -> Result<BlockAnswer, BlockError> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        if !(1..=LIST_MAX).contains(&limit) {
            return Err(BlockError::Refused(format!(
                "limit must be 1 to {LIST_MAX}"
            )));
        }
        let mut walk = Walk {
            session,
            limit,
            search: RecordSearch::with_budget(STEPS_MAX),
            found: Vec::new(),
            cursor: after,
        };
        let mut reached_end = true;
        if !matches!(after, Some(block) if block.place != BlockLocation::File) {
            reached_end = self
                .condemn_files(&mut walk, after.map(|block| block.id))
                .await?;
        }
        if reached_end {
            let from = match after.map(|block| block.place) {
                Some(BlockLocation::Packed { pack, page }) => (pack, page.saturating_add(1)),
                _ => (0, 0),
            };
            reached_end = self.condemn_records(&mut walk, from).await?;
        }
        Ok(BlockAnswer::Condemned {
            blocks: walk.found,
            next: if reached_end { None } else { walk.cursor },
            since: self
                .replication
                .is_clustered()?
                .then(|| self.shared.epochs.current()),
        })
    }

    /// Returns whether the last file was reached.
    async fn condemn_files(
        &self,
        walk: &mut Walk,
        after: Option<BlockId>,
    ) -> Result<bool, BlockError> {
        let start = after.map_or(0, |id| id.partition());
        for partition in start..=u8::MAX {
            if walk.is_done() {
                return Ok(false);
            }
            walk.search.budget -= 1;
            let ids = self.files.list_ids(partition)?;
            tokio::task::yield_now().await;
            // Includes damaged blocks whose files are in quarantine. These are garbage as well once
            // no shard refers to them.
            let damaged = self.shared.damage.borrow().files();
            let damaged = damaged.into_iter().filter(|id| id.partition() == partition);
            let ids: BTreeSet<BlockId> = ids.into_iter().chain(damaged).collect();
            let rest = ids.into_iter().filter(|id| Some(*id) > after);
            for (at, id) in rest.enumerate() {
                if walk.is_done() {
                    return Ok(false);
                }
                if at % FILES_PER_YIELD == FILES_PER_YIELD - 1 {
                    tokio::task::yield_now().await;
                }
                // No other task runs between the check and the mark. So a concurrent commit either
                // has pinned the block already, or removes the mark.
                let length = self.files.length(&id)?;
                let block = BlockRef {
                    id,
                    length: length.unwrap_or(1),
                    place: BlockLocation::File,
                };
                walk.cursor = Some(block);
                let has_valid_length =
                    length.is_some_and(|bytes| u64::from(bytes) <= BLOCK_BYTES_MAX);
                if has_valid_length || self.shared.is_damaged(&id) {
                    self.add_unpinned(walk, block);
                }
            }
            walk.cursor = Some(end_of_directory(partition));
        }
        Ok(true)
    }

    /// Returns whether the last record was reached.
    async fn condemn_records(
        &self,
        walk: &mut Walk,
        (number, page): (u32, u32),
    ) -> Result<bool, BlockError> {
        let mut next = self.packs.first_number_from(number);
        while let Some(current) = next {
            let mut page = if current == number { page } else { 0 };
            match self.packs.pack(current).await {
                Ok(pack) => loop {
                    if walk.is_done() {
                        return Ok(false);
                    }
                    match self
                        .packs
                        .find_record(&pack, page, &mut walk.search)
                        .await?
                    {
                        WalkStep::End => break,
                        WalkStep::Paused(from) => {
                            walk.cursor = Some(cursor(current, from.saturating_sub(1)));
                            return Ok(false);
                        }
                        WalkStep::Record(found, header) => {
                            let block = BlockRef {
                                id: header.id,
                                length: header.length,
                                place: BlockLocation::Packed {
                                    pack: current,
                                    page: found,
                                },
                            };
                            walk.cursor = Some(block);
                            page = found + header.pages();
                            self.add_unpinned(walk, block);
                        }
                    }
                },
                // The pack was removed meanwhile, or its head is damaged, so that its records
                // cannot be listed.
                Err(BlockError::NoSuchBlock | BlockError::Damaged) => {}
                Err(error) => return Err(error),
            }
            walk.cursor = Some(cursor(current, u32::MAX));
            next = current
                .checked_add(1)
                .and_then(|current| self.packs.first_number_from(current));
        }
        Ok(true)
    }

    fn add_unpinned(&self, walk: &mut Walk, block: BlockRef) {
        if self.select(walk.session, &block) {
            walk.found.push(block);
        }
    }

    /// Whether a block is to be listed. A pinned one is left to the next hourly sweep. A standalone
    /// node also marks the block. This is decided for each block, because the node may join a
    /// cluster during a listing.
    fn select(&self, session: SessionId, block: &BlockRef) -> bool {
        let (mut pins, local_id) = (self.shared.pins.borrow_mut(), LocalId::from(block));
        let is_candidate = match self.replication.is_clustered() {
            Ok(false) => pins.mark(session, local_id),
            Ok(true) | Err(_) => !pins.is_pinned(local_id),
        };
        if !is_candidate {
            self.shared.unchecked.add(block);
        }
        is_candidate
    }

    /// See [`protocol::block::BlockCall::NextUnchecked`].
    pub(crate) async fn next_unchecked(
        &self,
        session: SessionId,
        position: u32,
    ) -> Result<BlockAnswer, BlockError> {
        let (shared, mut blocks) = (&self.shared, Vec::new());
        let page = shared
            .unchecked
            .page(&shared.data_dir, &self.files.disk, position)
            .await;
        let next = position.checked_add(1).filter(|_| !page.is_empty());
        for (at, mut block) in page.into_iter().enumerate() {
            if at % FILES_PER_YIELD == FILES_PER_YIELD - 1 {
                tokio::task::yield_now().await;
            }
            if block.place == BlockLocation::File {
                block.length = self.files.length(&block.id)?.unwrap_or(1);
            }
            if self.exists(&block).await? && self.select(session, &block) {
                blocks.push(block);
            }
        }
        Ok(BlockAnswer::Unchecked { blocks, next })
    }

    /// Whether the block is here, even if it is damaged.
    async fn exists(&self, block: &BlockRef) -> Result<bool, BlockError> {
        match block.place {
            BlockLocation::File => Ok(self.files.length(&block.id)? == Some(block.length)
                || self.shared.is_damaged(&block.id)),
            BlockLocation::Packed { pack, page } => {
                self.packs.exists(&block.id, block.length, pack, page).await
            }
        }
    }

    /// Marks these blocks. Returns those that exist and are not pinned, here or by a full node.
    pub(crate) async fn condemn(
        &self,
        session: SessionId,
        blocks: Vec<BlockRef>,
    ) -> Result<BlockAnswer, BlockError> {
        check_list(&blocks)?;
        let mut marked = Vec::new();
        for block in blocks {
            if !self.exists(&block).await? {
                continue;
            }
            // In case this sweep does not remove it.
            self.shared.unchecked.add(&block);
            if self
                .shared
                .pins
                .borrow_mut()
                .mark(session, LocalId::from(&block))
            {
                marked.push(block);
            }
        }
        Box::pin(self.replication.unmark_remote_pins(&mut marked)).await;
        Ok(BlockAnswer::Condemned {
            blocks: marked,
            next: None,
            // Advance only after the last mark, so that every response that precedes a mark has an
            // earlier epoch.
            since: self
                .replication
                .is_clustered()?
                .then(|| self.shared.epochs.advance()),
        })
    }

    /// Marks strays that can be removed, if there are any.
    pub(crate) fn condemn_strays(&self, session: SessionId) -> Result<BlockAnswer, BlockError> {
        let blocks = match self.replication.is_clustered()? {
            true => self.replication.condemn_strays(session),
            false => Vec::new(),
        };
        let since = (!blocks.is_empty()).then(|| self.shared.epochs.advance());
        let next = None;
        Ok(BlockAnswer::Condemned {
            blocks,
            next,
            since,
        })
    }

    /// Removes the blocks that still carry this connection's mark. Returns the removed ones.
    pub(crate) async fn delete(
        &self,
        session: SessionId,
        blocks: Vec<BlockRef>,
    ) -> Result<BlockAnswer, BlockError> {
        check_list(&blocks)?;
        let mut removed_blocks = Vec::new();
        let mut packs = BTreeSet::new();
        for block in blocks {
            let _removal = self.removal.lock().await;
            let local_id = LocalId::from(&block);
            if !self.shared.pins.borrow().is_condemned(session, local_id) {
                continue;
            }
            let removed = match block.place {
                // No other task runs between the check of the mark and the removal. So a commit of
                // the same block cannot come in between.
                BlockLocation::File => self.files.remove(&block.id),
                BlockLocation::Packed { pack, page } => {
                    packs.insert(pack);
                    let removed = self
                        .packs
                        .remove(&block.id, block.length, pack, page)
                        .await?;
                    if removed {
                        self.shared.tallies.remove_record(&block.id, pack, page);
                    }
                    removed
                }
            };
            if removed {
                self.shared.pins.borrow_mut().unmark(local_id);
                self.replication.record_swept(&block.id);
                removed_blocks.push(block);
            }
        }
        for pack in packs {
            self.packs.remove_if_empty(pack).await?;
        }
        Ok(BlockAnswer::Deleted(removed_blocks))
    }

    /// Afterwards, each of the blocks is gone or needs a new mark. A Delete can outlast the process
    /// that sent it, and so its fence.
    pub(crate) async fn cancel_deletion(&self, blocks: &[BlockRef]) {
        let _removal = self.removal.lock().await;
        let mut pins = self.shared.pins.borrow_mut();
        for block in blocks {
            pins.unmark(LocalId::from(block));
        }
    }
}

/// A cursor after all blocks of a directory.
fn end_of_directory(partition: u8) -> BlockRef {
    let mut id = [u8::MAX; 32];
    if let Some(byte) = id.first_mut() {
        *byte = partition;
    }
    BlockRef {
        id: BlockId(id),
        length: 1,
        place: BlockLocation::File,
    }
}

/// A cursor in a pack. Only its `place` field matters.
fn cursor(pack: u32, page: u32) -> BlockRef {
    BlockRef {
        id: BlockId([0; 32]),
        length: 1,
        place: BlockLocation::Packed { pack, page },
    }
}
