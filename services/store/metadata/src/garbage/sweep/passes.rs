//! The passes that find *orphans*: unreferenced blocks that no shard has recorded as garbage.
//!
//! - The *hourly pass* checks the blocks that were stored or condemned since the previous one.
//! - The *full pass* checks all blocks, in case that list has lost entries. It advances by one page
//!   with each hourly pass, and by more if that would take longer than four weeks.

use super::{Sweep, unexpected};
use crate::block_store;
use crate::error::unavailable;
use crate::state_file::StateFile;
use protocol::block::{BlockAnswer, BlockCall, BlockLocation, BlockRef, Epoch, LIST_MAX};
use protocol::metadata::MetadataError;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;

const DAY_MS: u64 = 24 * 3_600_000;
/// The time in which a full pass covers the blocks that are addressed by id.
const FILES_PERIOD_MS: u64 = 21 * DAY_MS;
/// The time in which it then covers the packs of a standalone node.
const PACKS_PERIOD_MS: u64 = 7 * DAY_MS;
/// The maximum number of pages before the full pass yields to the sweep's other tasks.
const STEP_PAGES_MAX: usize = 32;
/// The maximum number of orphans whose age is remembered. For any blocks beyond this limit, the
/// grace period starts in a later pass.
const ORPHANS_MAX: usize = 100_000;

/// What the passes remember.
pub(super) struct PassState {
    /// When each orphan was first found, in milliseconds since boot: a jump of the clock must
    /// neither shorten nor extend its grace period.
    orphans: RefCell<BTreeMap<BlockRef, u64>>,
    progress: Cell<Progress>,
    file: StateFile,
}

/// The position of the full pass.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Progress {
    /// `None` at the start.
    after: Option<BlockRef>,
    /// When the next page is due, in milliseconds since 1970; `None` before the first page.
    due_ms: Option<u64>,
}

/// A pass in progress, and its result.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pass {
    grace_ms: u64,
    /// If several nodes share blocks, every shard has a barrier of this epoch. So this node can use
    /// its own replicas to select the blocks for a closer check.
    since: Option<Epoch>,
    pub(super) seen: u64,
    pub(super) removed: u64,
    /// Unreferenced blocks whose grace period has not ended.
    pub(super) waiting: u64,
    /// The end of the last of these grace periods, in milliseconds since 1970.
    pub(super) until_ms: u64,
}

/// The blocks that a pass checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// All blocks, without pauses.
    All,
    /// The blocks of the hourly pass.
    Recent,
    /// The next page of the full pass, and any that are overdue.
    Step,
}

impl PassState {
    pub(super) fn open(data_dir: &Path) -> Self {
        let file = StateFile::new(data_dir, "sweep");
        Self {
            orphans: RefCell::default(),
            // Without the file, the full pass starts again.
            progress: Cell::new(file.read().ok().flatten().unwrap_or_default()),
            file,
        }
    }

    /// Whether the full pass is behind its schedule.
    pub(super) fn is_overdue(&self, now_ms: u64) -> bool {
        self.progress.get().is_overdue(now_ms)
    }

    /// Forgets the age of blocks that are deleted or referenced.
    pub(super) fn forget(&self, blocks: &[BlockRef]) {
        let mut orphans = self.orphans.borrow_mut();
        for block in blocks {
            orphans.remove(block);
        }
    }
}

impl Progress {
    fn is_overdue(self, now_ms: u64) -> bool {
        self.due_ms.is_some_and(|due_ms| due_ms < now_ms)
    }

    /// The position after a page that ends at `next`, in a store with at most `packs` packs. The
    /// page earns its share of the period. An early page earns nothing in advance, so the time
    /// between two checks of a block never exceeds the period.
    fn advance(self, next: Option<BlockRef>, packs: u64, now_ms: u64) -> Self {
        // Ids are hashes, so they are distributed evenly.
        let files_ms = |block: BlockRef| match (block.place, block.id.0) {
            (BlockLocation::File, [a, b, c, d, ..]) => {
                (FILES_PERIOD_MS * u64::from(u32::from_be_bytes([a, b, c, d]))) >> u32::BITS
            }
            _ => FILES_PERIOD_MS,
        };
        let pack = |block: Option<BlockRef>| match block?.place {
            BlockLocation::File => None,
            BlockLocation::Packed { pack, .. } => Some(pack),
        };
        let mut earned_ms = next
            .map_or(FILES_PERIOD_MS, files_ms)
            .saturating_sub(self.after.map_or(0, files_ms));
        if pack(self.after).is_some() && pack(self.after) != pack(next) {
            earned_ms += PACKS_PERIOD_MS / packs.max(1);
        }
        let earliest_ms = now_ms.saturating_sub(FILES_PERIOD_MS + PACKS_PERIOD_MS);
        let due_ms = self.due_ms.unwrap_or(now_ms).clamp(earliest_ms, now_ms);
        Self {
            after: next,
            due_ms: Some(due_ms + earned_ms),
        }
    }
}

impl Sweep {
    /// Checks blocks, and deletes those that have been unreferenced for `grace_ms`.
    pub(super) async fn pass(
        &self,
        extents: &[Extent],
        grace_ms: u64,
    ) -> Result<Pass, MetadataError> {
        let since = self.begin_pass().await?;
        let mut pass = Pass {
            grace_ms,
            since,
            ..Pass::default()
        };
        for extent in extents {
            match extent {
                Extent::All => self.check_all(&mut pass).await?,
                Extent::Recent => self.check_recent(&mut pass).await?,
                Extent::Step => self.continue_full_pass(&mut pass).await?,
            }
        }
        // An orphan that no pass has removed within a day has disappeared in another way.
        let now_ms = self.proposer.clock().since_boot_ms();
        self.passes
            .orphans
            .borrow_mut()
            .retain(|_, since_ms| now_ms < *since_ms + DAY_MS);
        Ok(pass)
    }

    async fn check_all(&self, pass: &mut Pass) -> Result<(), MetadataError> {
        let mut after = None;
        while let Some(next) = self.check_page(pass, after).await? {
            after = Some(next);
        }
        Ok(())
    }

    async fn check_recent(&self, pass: &mut Pass) -> Result<(), MetadataError> {
        let mut position = 0;
        loop {
            match self.call(&BlockCall::NextUnchecked { position }).await? {
                Ok(BlockAnswer::Unchecked { next: None, .. }) => return Ok(()),
                Ok(BlockAnswer::Unchecked {
                    blocks,
                    next: Some(next),
                }) => {
                    self.check(pass, &blocks, blocks.clone()).await?;
                    position = next;
                }
                other => return Err(unexpected(other)),
            }
        }
    }

    async fn continue_full_pass(&self, pass: &mut Pass) -> Result<(), MetadataError> {
        let packs = block_store::usage(&self.blocks)
            .await
            .map_err(unavailable)?
            .packs;
        let PassState { progress, file, .. } = &self.passes;
        for _ in 0..STEP_PAGES_MAX {
            let next = self.check_page(pass, progress.get().after).await?;
            let now_ms = self.proposer.now_ms();
            progress.set(progress.get().advance(next, packs, now_ms));
            if !progress.get().is_overdue(now_ms) {
                break;
            }
        }
        // The sweep must work on a full disk. After a failure, a restart repeats some pages.
        let _ = file.write(&progress.get()).await;
        Ok(())
    }

    /// Checks the next page of all blocks. Returns where to continue; `None` after the last page.
    async fn check_page(
        &self,
        pass: &mut Pass,
        after: Option<BlockRef>,
    ) -> Result<Option<BlockRef>, MetadataError> {
        let call = BlockCall::CondemnNext {
            after,
            limit: LIST_MAX as u32,
        };
        let (blocks, next) = match self.call(&call).await? {
            Ok(BlockAnswer::Condemned { blocks, next, .. }) => (blocks, next),
            other => return Err(unexpected(other)),
        };
        let candidates = self.filter_referenced(blocks.clone(), pass.since).await?;
        self.check(pass, &blocks, candidates).await?;
        Ok(next)
    }

    /// Deletes the old orphans among the `candidates` of a `page`.
    async fn check(
        &self,
        pass: &mut Pass,
        page: &[BlockRef],
        candidates: Vec<BlockRef>,
    ) -> Result<(), MetadataError> {
        pass.seen += page.len() as u64;
        let now_ms = self.proposer.clock().since_boot_ms();
        let with_age = |block| {
            (
                block,
                *self.passes.orphans.borrow().get(&block).unwrap_or(&now_ms),
            )
        };
        let found = self.unreferenced(candidates, pass.since).await?;
        let found: Vec<(BlockRef, u64)> = found.into_iter().map(with_age).collect();
        self.passes.forget(page);
        let (mut due, mut waiting) = (Vec::new(), Vec::new());
        for (block, since_ms) in found {
            let mut orphans = self.passes.orphans.borrow_mut();
            if orphans.len() < ORPHANS_MAX {
                orphans.insert(block, since_ms);
            }
            let left_ms = pass.grace_ms.saturating_sub(now_ms - since_ms);
            if left_ms == 0 {
                due.push(block);
            } else {
                let until_ms = self.proposer.now_ms().saturating_add(left_ms);
                pass.until_ms = pass.until_ms.max(until_ms);
                waiting.push(block);
            }
        }
        pass.removed += self.remove_garbage(&due).await?;
        pass.waiting += waiting.len() as u64;
        if !waiting.is_empty() {
            // This puts them on the list for the next hourly pass. No Delete follows.
            self.condemn(waiting).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::block::BlockId;

    /// Runs the schedule for 90 days on a node that is on for eight hours a day, and that has
    /// `pages` pages of files and as many packs. Returns the most pages in a day, and the longest
    /// time between two checks of a page in days.
    fn simulate(pages: u32) -> (u32, u64) {
        let end_of = |page: u32| {
            let mut id = [0; 32];
            id[..4].copy_from_slice(&(u32::MAX / pages * page.min(pages)).to_be_bytes());
            let place = match page.checked_sub(pages) {
                Some(pack) => BlockLocation::Packed { pack, page: 2 },
                None => BlockLocation::File,
            };
            (page > 0).then_some(BlockRef {
                id: BlockId(id),
                length: 1,
                place,
            })
        };
        let (mut progress, mut page) = (Progress::default(), 0);
        let (mut checked, mut most, mut longest) = (vec![0; 2 * pages as usize], 0, 0);
        for day in 0..90 {
            let mut today = 0;
            for now_ms in (0..8).map(|hour| day * DAY_MS + hour * DAY_MS / 24) {
                while {
                    checked[page as usize] = day;
                    (page, today) = ((page + 1) % (2 * pages), today + 1);
                    progress = progress.advance(end_of(page), pages.into(), now_ms);
                    progress.is_overdue(now_ms)
                } {}
            }
            most = most.max(today);
            longest = longest.max(day + 1 - checked.iter().min().unwrap());
        }
        (most, longest)
    }

    #[test]
    fn full_pass_is_paced_and_takes_less_than_30_days() {
        for pages in [1, 10, 100, 10_000] {
            let (most, longest) = simulate(pages);
            assert!(
                most <= 9 + pages / 6 && longest < 30,
                "{pages}: {most} {longest}"
            );
        }
    }
}
