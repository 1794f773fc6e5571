//! Recovery of the newest pack at startup: finds the position for the next record, and clears what
//! a crash has left half-written.
//!
//! Each group is written only after the one before is on disk. So only records of the newest pack's
//! highest group can be torn, and only their contents are verified here. All other packs were
//! synced and truncated before the newest one was created.

use super::append::WritePosition;
use super::{Pack, Packs, RecordSearch, WalkStep, offset};
use crate::data_dir::PackKind;
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::index::Index;
use crate::pack_format::{HEAD_PAGES, Header};
use crate::replication::block_ref;
use crate::shared::Shared;
use protocol::block::BlockError;
use protocol::text::count;
use rustix::fs::{FallocateFlags, SeekFrom};
use rustix::io::Errno;
use std::rc::Rc;

/// One record of the newest pack.
struct Record {
    page: u32,
    header: Header,
}

impl<D: Disk> Packs<D> {
    /// Opens all packs of one kind, ready for appending.
    pub(crate) async fn open(
        disk: D,
        shared: Rc<Shared>,
        kind: PackKind,
        index: Option<Index<D>>,
    ) -> Result<Self, BlockError> {
        let numbers = shared.data_dir.packs(kind);
        let numbers = numbers.map_err(shared.on_error("opening the directory of packs"))?;
        let newest = numbers.last().copied();
        let packs = Self::new(disk, shared, kind, index, numbers);
        if let Some(newest) = newest {
            packs.resume_in(newest).await?;
        }
        Ok(packs)
    }

    /// Finds the position for the next record in the newest pack.
    async fn resume_in(&self, newest: u32) -> Result<(), BlockError> {
        let shared = &self.shared;
        let file = shared.data_dir.open_pack(self.kind, newest);
        let file = file.map_err(shared.on_error("opening the newest pack"))?;
        let file = self.disk.adopt(file);
        let empty = is_empty(&file).map_err(shared.on_error("lseek"))?;
        match self.read_head(newest, file).await? {
            Some(pack) => {
                let position = self.recover(Rc::new(pack)).await?;
                self.cache.borrow_mut().insert(position.pack.clone());
                self.append_queue.resume_at(position);
            }
            // The store crashed between creating the pack and writing its head.
            None if empty => {
                let removed = shared.data_dir.remove_pack(self.kind, newest);
                removed.map_err(shared.on_error("removing an unfinished pack"))?;
                self.numbers.borrow_mut().remove(&newest);
            }
            // Reads of its blocks fail as damaged, and new blocks go to a new pack.
            None => runtime::error!("pack {newest:08x}: both copies of its header are damaged"),
        }
        Ok(())
    }

    /// Finds the end of `pack`, the newest one. Clears the space after the last record, and gaps in
    /// the last group. After a read error it clears only the records that it has found torn.
    async fn recover(&self, pack: Rc<Pack<D::File>>) -> Result<WritePosition<D::File>, BlockError> {
        // After a failed sync, the page cache can have records that will never reach the disk.
        pack.drop_page_cache();
        let mut records = Vec::new();
        let mut page = HEAD_PAGES;
        let mut search = RecordSearch::unlimited();
        while let WalkStep::Record(found, header) =
            self.find_record(&pack, page, &mut search).await?
        {
            page = found + header.pages();
            records.push(Record {
                page: found,
                header,
            });
        }
        let group = records.iter().map(|record| record.header.group).max();
        let is_in_last_group = |record: &Record| Some(record.header.group) == group;
        let mut torn = Vec::new();
        let mut end = HEAD_PAGES;
        let mut gaps = Vec::new();
        let mut has_read_error = search.has_skipped;
        for record in &records {
            let record_end = record.page + record.header.pages();
            let is_intact = match is_in_last_group(record) {
                true => pack.is_intact(record.page, &record.header).await,
                false => Ok(true),
            };
            has_read_error |= is_intact.is_err();
            if is_intact == Ok(false) {
                torn.push((record.page, record_end));
                let block = block_ref(record.header.id, record.header.length);
                self.torn_blocks.borrow_mut().push(block);
                // Its gap is cleared with the next complete record, or with the tail.
                continue;
            }
            if is_in_last_group(record) && record.page > end {
                gaps.push((end, record.page));
            }
            end = record_end;
        }
        if !torn.is_empty() {
            runtime::warn!(
                "discarded {} after an unclean shutdown",
                count(torn.len() as u64, "partly written block")
            );
        }
        if has_read_error {
            // An unreadable page may belong to an acknowledged record, so the pack counts as full.
            runtime::error!(
                "cannot read all of pack {:08x}; new blocks go to a new pack",
                pack.number
            );
            (gaps, end) = (torn, pack.pages.get());
        }
        self.clear(&pack, &gaps, end).await?;
        Ok(WritePosition {
            pack,
            page: end,
            group: group.unwrap_or(0) + 1,
        })
    }

    /// Clears the gaps and everything from page `end` on, durably, and reserves the space after
    /// `end` again.
    async fn clear(
        &self,
        pack: &Pack<D::File>,
        gaps: &[(u32, u32)],
        end: u32,
    ) -> Result<(), BlockError> {
        for (from, to) in gaps {
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let bytes = offset(*to) - offset(*from);
            match pack.file.fallocate(mode, offset(*from), bytes).await {
                // Without hole punching the gap takes space until the pack is removed. Its contents
                // are never mistaken for an acknowledged record.
                Ok(()) | Err(Errno::OPNOTSUPP) => {}
                Err(errno) => return Err(self.shared.io_error("clearing a gap", errno)),
            }
        }
        let pages = pack.pages.get().max(end);
        let tail_bytes = offset(pages) - offset(end);
        rustix::fs::ftruncate(&pack.file, offset(end))
            .map_err(self.shared.on_error("truncating a pack"))?;
        if tail_bytes > 0 {
            let tail = FallocateFlags::empty();
            let reserved = pack.file.fallocate(tail, offset(end), tail_bytes).await;
            match reserved {
                Err(Errno::OPNOTSUPP) => rustix::fs::ftruncate(&pack.file, offset(pages)),
                other => other,
            }
            .or_else(|errno| match errno {
                // No space for more records in this pack. The next block needs a new pack, whose
                // creation fails if the disk is full.
                Errno::NOSPC | Errno::DQUOT => {
                    pack.pages.set(end);
                    rustix::fs::ftruncate(&pack.file, offset(end))
                }
                other => Err(other),
            })
            .map_err(self.shared.on_error("reserving space in a pack"))?;
        }
        let synced = pack.file.sync(SyncMode::All).await;
        synced.map_err(self.shared.on_fatal_error("fsync of a pack"))
    }
}

/// Whether nothing was ever written after the head.
fn is_empty(file: &impl DiskFile) -> Result<bool, Errno> {
    match rustix::fs::seek(file, SeekFrom::Data(offset(HEAD_PAGES))) {
        Ok(_) => Ok(false),
        Err(Errno::NXIO) => Ok(true),
        Err(errno) => Err(errno),
    }
}
