//! Packs on a clustered node. Their records are found by id through the index, because a position
//! in a pack is valid on one node only.
//!
//! A record is removed in three steps:
//!
//! 1. The index entry is removed in memory.
//! 2. The index is flushed to disk.
//! 3. The record's space is freed.
//!
//! So after a crash every index entry still has its record. A record without an index entry may
//! be left over from a removal, or may have been unreadable for a while. So the scrub indexes it
//! again if it is intact, and a sweep decides whether it is garbage.

use super::walk::RecordWalk;
use super::{Pack, Packs, RecordSearch, WalkStep, offset};
use crate::data_dir::PackKind;
use crate::disk::Disk;
use crate::index::{Index, Location, PackPosition};
use crate::pack_format::{Header, PAGE_BYTES, record_pages};
use crate::pins::{LocalId, SessionId};
use crate::shared::Shared;
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, HashKey};
use rustix::fs::{Advice, fadvise};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// How long to collect removed records into one batch, because each batch flushes the index.
const RECLAIM_DELAY: Duration = Duration::from_secs(1);
/// Delay after a failure, such as a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A pack is compacted once its live records fill at most 1/N of it. The records move to the newest
/// pack, which also frees the old pack's inode.
const SPARSE_DIVISOR: u64 = 8;

/// Records whose space has yet to be freed.
pub(crate) struct ReclaimQueue {
    /// The length of each record. It stays here until its removal has ended. A start reuses the
    /// pages of a damaged record, so two ids can have the same position.
    records: RefCell<BTreeMap<(PackPosition, BlockId), u32>>,
    /// Whether the reclaim task is running. Also set while startup replays records into the index.
    is_running: Cell<bool>,
    /// The session that pins records while they move.
    session: SessionId,
}

impl ReclaimQueue {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            records: RefCell::default(),
            is_running: Cell::new(true),
            session: shared.pins.borrow_mut().begin_session(),
        }
    }
}

impl<D: Disk + Clone> Packs<D> {
    /// Opens the packs, and replays the records written since the last index flush.
    pub(crate) async fn open_indexed(disk: D, shared: Rc<Shared>) -> Result<Rc<Self>, BlockError> {
        let (index, indexed_to) = Index::open(disk.clone(), shared.clone())?;
        let packs = Self::open(disk, shared, PackKind::Indexed, Some(index)).await?;
        // The pack at this position may have been deleted externally. The index still contains its
        // number, which must not be used again.
        packs.next_number_min.set(indexed_to.0.saturating_add(1));
        let packs = Rc::new(packs);
        let replay_start = packs.replay_start(indexed_to).await?;
        packs.index_since(replay_start).await?;
        // A record with an index entry was synced, so it was not torn. The read reports the damage.
        let torn_blocks = packs.torn_blocks.borrow().clone();
        for block in torn_blocks {
            let _ = packs.read_by_id(&block.id).await;
        }
        packs.record_reuse(indexed_to).await?;
        packs.reclaim_queue.is_running.set(false);
        packs.schedule_reclaim();
        Ok(packs)
    }
}

impl<D: Disk> Packs<D> {
    /// Records the write position in the index if it is before `indexed_to`, so that the next start
    /// replays all new records. A start continues after the last intact record, so it reuses the
    /// pages of the removed and damaged records after that one.
    async fn record_reuse(self: &Rc<Self>, indexed_to: PackPosition) -> Result<(), BlockError> {
        let (pack, page) = self.end_position();
        match &self.index {
            Some(index) if pack == indexed_to.0 && page < indexed_to.1 => {
                match self.flush_index(index).await {
                    // The store must start on a full disk. `replay_start` covers that case.
                    Err(BlockError::Full) => Ok(()),
                    flushed => flushed,
                }
            }
            _ => Ok(()),
        }
    }

    /// The position of the first record that may have been written after the last index flush.
    ///
    /// It is before `indexed_to`, the write position of that flush, if pages were reused without
    /// [`Self::record_reuse`]: by release 0.2, or after a start on a full disk.
    async fn replay_start(&self, indexed_to: PackPosition) -> Result<PackPosition, BlockError> {
        let last = self
            .numbers
            .borrow()
            .range(..=indexed_to.0)
            .next_back()
            .copied();
        let Some(number) = last else {
            return Ok(indexed_to);
        };
        let (mut walk, mut records) = (RecordWalk::from((number, 0)), Vec::new());
        while let Some((pack, page, header)) = self.next_record(&mut walk).await?
            && (pack, page) < indexed_to
        {
            let length = header.length;
            records.push((header.id, Location { pack, page, length }));
        }
        // Backwards, because each lookup may read from the disk.
        let mut start = indexed_to;
        while let Some((id, location)) = records.pop()
            && self.locate(&id)? != Some(location)
        {
            start = (location.pack, location.page);
        }
        Ok(start)
    }

    /// Indexes the records from `start` on. Flushes periodically, so that an interrupted start does
    /// not start over.
    async fn index_since(self: &Rc<Self>, start: PackPosition) -> Result<(), BlockError> {
        let mut walk = RecordWalk::from(start);
        while let Some((pack, page, header)) = self.next_record(&mut walk).await? {
            let place = BlockLocation::Packed { pack, page };
            let (id, length) = (header.id, header.length);
            // Recovery keeps an unreadable record, which may be the torn copy of a moved one.
            let location = Location { pack, page, length };
            if self.locate(&id)?.is_some_and(|old| old != location)
                && self.pack(pack).await?.is_intact(page, &header).await != Ok(true)
            {
                continue;
            }
            self.index_records([&BlockRef { id, length, place }])?;
            if let Some(index) = self.index.as_ref().filter(|index| index.is_full()) {
                index.flush(|| (pack, page + header.pages())).await?;
                index.compact().await;
            }
        }
        Ok(())
    }

    /// Adds synced records to the index, which makes their blocks visible to lookups.
    pub(super) fn index_records<'a>(
        self: &Rc<Self>,
        records: impl IntoIterator<Item = &'a BlockRef>,
    ) -> Result<(), BlockError> {
        let Some(index) = &self.index else {
            return Ok(());
        };
        for BlockRef { id, length, place } in records {
            let BlockLocation::Packed { pack, page } = *place else {
                continue;
            };
            let length = *length;
            let location = Location { pack, page, length };
            match self.locate(id)? {
                Some(old) if old == location => continue,
                Some(old) => self.discard(*id, old),
                None => {
                    self.shared.tallies.count_file(id, 1);
                    self.shared.unchecked.add_id(*id);
                }
            }
            index.insert(*id, Some(location));
            self.shared.mark_intact(id);
        }
        Ok(())
    }

    /// The location of the block's record.
    pub(crate) fn locate(&self, id: &BlockId) -> Result<Option<Location>, BlockError> {
        let location = match &self.index {
            Some(index) => index.find(id)?,
            None => None,
        };
        Ok(location.filter(|location| self.pack_exists(location)))
    }

    /// Whether the record's pack still exists. It may have been deleted externally.
    fn pack_exists(&self, location: &Location) -> bool {
        self.numbers.borrow().contains(&location.pack)
    }

    /// The ids in `partition`, in order.
    pub(crate) fn list_ids(&self, partition: u8) -> Result<Vec<BlockId>, BlockError> {
        let all = match &self.index {
            Some(index) => index.partition_entries(partition)?,
            None => Vec::new(),
        };
        let existing = all
            .into_iter()
            .filter(|(_, location)| self.pack_exists(location));
        Ok(existing.map(|(id, _)| id).collect())
    }

    /// Stores a block whose bytes match its id. The caller has pinned it. It is on disk when this
    /// returns, even if it already existed.
    pub(crate) async fn store_block(
        self: &Rc<Self>,
        id: &BlockId,
        key: HashKey,
        bytes: Vec<u8>,
    ) -> Result<(), BlockError> {
        match self.read_by_id(id).await {
            Err(BlockError::NoSuchBlock | BlockError::Damaged) => {}
            Ok(_) => {
                self.shared.mark_intact(id);
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        self.append(None, *id, key, bytes).await.map(drop)
    }

    /// Reads a block and its hash key, and checks it against its id.
    pub(crate) async fn read_by_id(&self, id: &BlockId) -> Result<(HashKey, Vec<u8>), BlockError> {
        loop {
            let Some(location) = self.locate(id)? else {
                return Err(BlockError::NoSuchBlock);
            };
            let read = self
                .read(id, location.length, location.pack, location.page)
                .await;
            let Err(error @ (BlockError::NoSuchBlock | BlockError::Damaged)) = read else {
                return read;
            };
            // If the location changed, the record was moved or removed during the read: retry.
            if self.locate(id)? == Some(location) {
                if error == BlockError::NoSuchBlock {
                    let reason = "its record is missing from the pack";
                    self.shared.report_damage(LocalId::ById(*id), reason);
                }
                if let Some(index) = &self.index {
                    index.insert(*id, None);
                    self.shared.tallies.count_file(id, -1);
                }
                return Err(BlockError::Damaged);
            }
        }
    }

    /// Evicts a block from the page cache (best effort), so that the next read hits the disk.
    pub(crate) async fn drop_page_cache(&self, id: &BlockId) {
        if let Ok(Some(location)) = self.locate(id)
            && let Ok(pack) = self.pack(location.pack).await
        {
            let bytes =
                NonZeroU64::new(u64::from(record_pages(location.length)) * PAGE_BYTES as u64);
            let _ = fadvise(&pack.file, offset(location.page), bytes, Advice::DontNeed);
        }
    }

    /// Removes a block. Returns whether it existed. Its space is freed a little later.
    pub(crate) fn remove_by_id(self: &Rc<Self>, id: &BlockId) -> Result<bool, BlockError> {
        let (Some(index), Some(location)) = (&self.index, self.locate(id)?) else {
            return Ok(false);
        };
        index.insert(*id, None);
        self.shared.tallies.count_file(id, -1);
        self.discard(*id, location);
        Ok(true)
    }

    /// Schedules a record that has no index entry for removal.
    fn discard(self: &Rc<Self>, id: BlockId, location: Location) {
        let Location { pack, page, length } = location;
        self.reclaim_queue
            .records
            .borrow_mut()
            .insert(((pack, page), id), length);
        self.schedule_reclaim();
    }

    fn schedule_reclaim(self: &Rc<Self>) {
        let is_idle = !self.reclaim_queue.is_running.get();
        if is_idle && !self.reclaim_queue.records.borrow().is_empty() {
            self.reclaim_queue.is_running.set(true);
            tokio::task::spawn_local(reclaim(Rc::downgrade(self)));
        }
    }

    /// Flushes the index if its memtable is full.
    pub(super) async fn flush_full_index(self: &Rc<Self>) -> Result<(), BlockError> {
        match &self.index {
            Some(index) if index.is_full() => self.flush_index(index).await,
            _ => Ok(()),
        }
    }

    async fn flush_index(self: &Rc<Self>, index: &Index<D>) -> Result<(), BlockError> {
        index.flush(|| self.end_position()).await?;
        let packs = self.clone();
        // In the background, because a large merge takes a while.
        tokio::task::spawn_local(async move {
            if let Some(index) = &packs.index {
                index.compact().await;
            }
        });
        Ok(())
    }

    /// The position after the last record on disk.
    fn end_position(&self) -> PackPosition {
        let next = || {
            let highest = self.numbers.borrow().last().copied();
            highest.map_or(0, |highest| highest.saturating_add(1))
        };
        let write_position = self.append_queue.position.borrow();
        let position = write_position.as_ref().map(|at| (at.pack.number, at.page));
        position.unwrap_or_else(|| (next(), 0))
    }

    /// Frees the space of discarded records. After an error the remaining ones are tried again.
    async fn reclaim_once(self: &Rc<Self>) -> Result<(), BlockError> {
        let Some(index) = &self.index else {
            return Ok(());
        };
        let records = self.reclaim_queue.records.borrow().clone();
        self.flush_index(index).await?;
        let mut packs = BTreeSet::new();
        for (((pack, page), id), length) in records {
            self.remove(&id, length, pack, page).await?;
            self.reclaim_queue
                .records
                .borrow_mut()
                .remove(&((pack, page), id));
            packs.insert(pack);
        }
        for number in packs {
            self.remove_if_empty(number).await?;
            if self.is_sparse(number).await? {
                self.clean_pack(number, true).await?;
            }
        }
        Ok(())
    }

    /// Whether the pack's records take little space on disk, and the disk has space to move them.
    async fn is_sparse(&self, number: u32) -> Result<bool, BlockError> {
        let Ok(pack) = self.pack(number).await else {
            return Ok(false);
        };
        let stat = rustix::fs::fstat(&pack.file);
        let stat = stat.map_err(self.shared.on_error("fstat of a pack"))?;
        let allocated_bytes = u64::try_from(stat.st_blocks).unwrap_or(0) * 512;
        let total_bytes = u64::from(pack.pages.get()) * PAGE_BYTES as u64;
        let is_newest = self.numbers.borrow().last() == Some(&number);
        Ok(!is_newest
            && allocated_bytes <= total_bytes / SPARSE_DIVISOR
            && self.shared.space()?.free_bytes_for_transients > 2 * allocated_bytes)
    }

    /// Discards or [restores](Self::restore) the records of a pack that have no index entry. With
    /// `move_others`, moves the indexed records to the newest pack.
    async fn clean_pack(self: &Rc<Self>, number: u32, move_others: bool) -> Result<(), BlockError> {
        let pack = match self.pack(number).await {
            Ok(pack) => pack,
            Err(BlockError::Disk(reason)) => return Err(BlockError::Disk(reason)),
            Err(_) => return Ok(()),
        };
        let (mut page, mut has_restored) = (0, false);
        let mut search = RecordSearch::unlimited();
        while let WalkStep::Record(found, header) =
            self.find_record(&pack, page, &mut search).await?
        {
            page = found + header.pages();
            let (id, length) = (header.id, header.length);
            let location = Location {
                pack: number,
                page: found,
                length,
            };
            match self.locate(&id)? {
                None => has_restored |= self.restore(&pack, found, &header).await?,
                Some(current) if current != location => self.discard(id, location),
                Some(_) if move_others => self.rewrite(&id, location).await?,
                Some(_) => {}
            }
        }
        match &self.index {
            // A start does not replay old records.
            Some(index) if has_restored => self.flush_index(index).await,
            _ => Ok(()),
        }
    }

    /// Indexes an intact record of a block that has no index entry, unless the record is being
    /// removed. Returns whether it did. A damaged record is discarded, and an unreadable one stays.
    async fn restore(
        self: &Rc<Self>,
        file: &Pack<D::File>,
        page: u32,
        header: &Header,
    ) -> Result<bool, BlockError> {
        let (id, length, pack) = (header.id, header.length, file.number);
        let is_discarded = || {
            self.reclaim_queue
                .records
                .borrow()
                .contains_key(&((pack, page), id))
        };
        if is_discarded() {
            return Ok(false);
        }
        match file.is_intact(page, header).await {
            // The block may have been stored again during the read.
            Ok(true) if !is_discarded() && self.locate(&id)?.is_none() => {
                let place = BlockLocation::Packed { pack, page };
                self.index_records([&BlockRef { id, length, place }])?;
                return Ok(true);
            }
            Ok(false) => self.discard(id, Location { pack, page, length }),
            Ok(true) | Err(_) => {}
        }
        Ok(false)
    }

    /// Moves a record to the newest pack. The old record is discarded once the new one is on disk.
    async fn rewrite(self: &Rc<Self>, id: &BlockId, location: Location) -> Result<(), BlockError> {
        // Pinned during the move. Otherwise a removal in between would be undone.
        let (session, local_id) = (self.reclaim_queue.session, LocalId::ById(*id));
        self.shared.pins.borrow_mut().pin(session, local_id);
        let moved = match self
            .read(id, location.length, location.pack, location.page)
            .await
        {
            Ok((key, bytes)) => self.append(None, *id, key, bytes).await.map(drop),
            // The record stays in place. The next read of it reports the damage.
            Err(BlockError::Damaged | BlockError::NoSuchBlock) => Ok(()),
            Err(error) => Err(error),
        };
        self.shared.pins.borrow_mut().unpin(session, local_id);
        moved
    }

    /// Restores or discards the records of a pack that have no index entries.
    pub(crate) async fn check_unindexed(self: &Rc<Self>, number: u32) -> Result<(), BlockError> {
        self.clean_pack(number, false).await
    }
}

/// Runs until all space is freed or the store exits.
async fn reclaim<D: Disk>(packs: Weak<Packs<D>>) {
    let mut delay = RECLAIM_DELAY;
    loop {
        tokio::time::sleep(delay).await;
        let Some(packs) = packs.upgrade() else {
            return;
        };
        delay = match packs.reclaim_once().await {
            Ok(()) if packs.reclaim_queue.records.borrow().is_empty() => {
                packs.reclaim_queue.is_running.set(false);
                return;
            }
            Ok(()) => RECLAIM_DELAY,
            Err(BlockError::Disk(_)) => return, // the store is about to exit
            Err(error) => {
                runtime::warn!(
                    "cannot reclaim the space of deleted small blocks, will retry: {error}"
                );
                RETRY_DELAY
            }
        };
    }
}
