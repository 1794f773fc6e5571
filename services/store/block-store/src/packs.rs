//! Small blocks: records in pack files.
//!
//! On a standalone node, metadata stores the location of each record. In a cluster, each node finds
//! its records through an index by id ([`indexed`], [`Index`]). In both cases the record's header
//! proves that it is the requested block.

use crate::check;
use crate::data_dir::PackKind;
use crate::disk::{Disk, DiskFile};
use crate::index::Index;
use crate::pack_format::{
    HEAD_PAGES, HEADER_BYTES, Header, PAGE_BYTES, PackKey, decode_head, record_pages,
};
use crate::pins::LocalId;
use crate::shared::Shared;
use protocol::block::{BlockError, BlockId, BlockRef, HashKey};
use protocol::text::os_error;
use rustix::fs::{FallocateFlags, SeekFrom};
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

pub(crate) mod append;
pub(crate) mod indexed;
pub(crate) mod recover;
pub(crate) mod walk;

/// The maximum number of packs kept open. Others are opened for each read.
const OPEN_PACKS_MAX: usize = 64;

/// The packs of one kind.
pub(crate) struct Packs<D: Disk> {
    disk: D,
    shared: Rc<Shared>,
    kind: PackKind,
    /// The location of each record, for [`PackKind::Indexed`].
    index: Option<Index<D>>,
    reclaim_queue: indexed::ReclaimQueue,
    /// The lowest number that a new pack may get.
    next_number_min: Cell<u32>,
    /// The numbers of all packs. Records are appended to the highest one, which is never removed,
    /// so that no number is used twice.
    numbers: RefCell<BTreeSet<u32>>,
    cache: RefCell<PackCache<D::File>>,
    append_queue: append::AppendQueue<D::File>,
    warned_no_hole_punching: Cell<bool>,
    /// The blocks whose records the start has cleared. A record that was damaged after its sync
    /// looks the same as a torn one.
    pub(crate) torn_blocks: RefCell<Vec<BlockRef>>,
}

/// The open packs, each with the time of its last use.
struct PackCache<F> {
    packs: BTreeMap<u32, (u64, Rc<Pack<F>>)>,
    clock: u64,
}

/// One open pack.
pub(crate) struct Pack<F> {
    pub(crate) number: u32,
    file: F,
    key: PackKey,
    /// Size in pages.
    pages: Cell<u32>,
}

/// The state that consecutive calls of [`Packs::find_record`] share.
pub(crate) struct RecordSearch {
    /// The number of headers that may still be examined.
    pub(crate) budget: u32,
    /// Whether an unreadable page was skipped. It may contain a record.
    has_skipped: bool,
}

impl RecordSearch {
    pub(crate) fn with_budget(budget: u32) -> Self {
        Self {
            budget,
            has_skipped: false,
        }
    }

    pub(crate) fn unlimited() -> Self {
        Self::with_budget(u32::MAX)
    }
}

/// One step of a walk through a pack.
pub(crate) enum WalkStep {
    /// A record, with its page.
    Record(u32, Header),
    /// There are no further records.
    End,
    /// The walk has exhausted its budget, and can continue at this page.
    Paused(u32),
}

/// What a record slot contains.
enum RecordState {
    Record(Header),
    /// The slot is empty or holds a different record.
    Absent,
    /// The record is there, but damaged.
    Damaged,
}

impl<D: Disk> Packs<D> {
    /// Number of packs.
    pub(crate) fn count(&self) -> u64 {
        self.numbers.borrow().len() as u64
    }

    /// The first pack whose number is at least `number`.
    pub(crate) fn first_number_from(&self, number: u32) -> Option<u32> {
        self.numbers.borrow().range(number..).next().copied()
    }

    /// Returns the pack, and opens it if necessary.
    pub(crate) async fn pack(&self, number: u32) -> Result<Rc<Pack<D::File>>, BlockError> {
        if let Some(pack) = self.cache.borrow_mut().get(number) {
            return Ok(pack);
        }
        if !self.numbers.borrow().contains(&number) {
            return Err(BlockError::NoSuchBlock);
        }
        // Damage to the pack is reported under one of its head pages, which no record can occupy.
        let page = match self.kind {
            PackKind::Standalone => 0,
            PackKind::Indexed => 1,
        };
        let local_id = LocalId::Record { pack: number, page };
        let file = match self.shared.data_dir.open_pack(self.kind, number) {
            Ok(file) => file,
            // The pack was deleted externally.
            Err(Errno::NOENT) => return Err(BlockError::NoSuchBlock),
            Err(errno) => return Err(self.shared.read_error(local_id, errno)),
        };
        match self.read_head(number, self.disk.adopt(file)).await? {
            Some(pack) => {
                let pack = Rc::new(pack);
                self.cache.borrow_mut().insert(pack.clone());
                Ok(pack)
            }
            None => Err(self
                .shared
                .report_damage(local_id, "the pack header is damaged")),
        }
    }

    /// `None` if both copies of the head are damaged.
    async fn read_head(
        &self,
        number: u32,
        file: D::File,
    ) -> Result<Option<Pack<D::File>>, BlockError> {
        let size = rustix::fs::fstat(&file)
            .map_err(self.shared.on_error("fstat of a pack"))?
            .st_size;
        let head_bytes = HEAD_PAGES as usize * PAGE_BYTES;
        let (read, bytes) = file.read_at(Vec::new(), 0, head_bytes).await;
        if let Err(errno) = read {
            runtime::error!(
                "cannot read the header of pack {number:08x}: {}",
                os_error(&errno)
            );
            return Ok(None);
        }
        let pages = u32::try_from(size / PAGE_BYTES as i64).unwrap_or(0);
        Ok(decode_head(&bytes, number).map(|key| Pack {
            number,
            file,
            key,
            pages: Cell::new(pages),
        }))
    }

    /// Reads a record, and checks it against its id. Returns the hash key and the block.
    pub(crate) async fn read(
        &self,
        id: &BlockId,
        length: u32,
        number: u32,
        page: u32,
    ) -> Result<(HashKey, Vec<u8>), BlockError> {
        let pack = self.pack(number).await?;
        if !pack.contains_pages(page, record_pages(length)) {
            return Err(BlockError::NoSuchBlock);
        }
        let record_bytes = HEADER_BYTES + length as usize;
        let (read, mut bytes) = pack.read(page, record_bytes).await;
        let damaged = |reason: &str| {
            if self.kind == PackKind::Standalone {
                self.shared.tallies.remove_damaged_record(id, number, page);
            }
            let local_id = self.local_id(id, number, page);
            Err(self.shared.report_damage(local_id, reason))
        };
        if let Err(errno) = read {
            return damaged(&format!("read error: {}", os_error(&errno)));
        }
        let header = match pack.identify(&bytes, page, id, length) {
            RecordState::Record(header) => header,
            RecordState::Absent => return Err(BlockError::NoSuchBlock),
            RecordState::Damaged => return damaged("its header is damaged"),
        };
        bytes.drain(..HEADER_BYTES.min(bytes.len()));
        if bytes.len() == length as usize && check::matches_id(id, &header.key, &bytes) {
            return Ok((header.key, bytes));
        }
        // The record may have been removed during the read. Then it is not damaged.
        match self.find(&pack, page, id, length).await? {
            RecordState::Absent => Err(BlockError::NoSuchBlock),
            _ => damaged("checksum mismatch"),
        }
    }

    /// Whether the record exists. Reads only its header.
    pub(crate) async fn exists(
        &self,
        id: &BlockId,
        length: u32,
        number: u32,
        page: u32,
    ) -> Result<bool, BlockError> {
        let pack = match self.pack(number).await {
            Ok(pack) => pack,
            Err(BlockError::NoSuchBlock | BlockError::Damaged) => return Ok(false),
            Err(error) => return Err(error),
        };
        let found = self.find(&pack, page, id, length).await?;
        Ok(matches!(found, RecordState::Record(_)))
    }

    async fn find(
        &self,
        pack: &Pack<D::File>,
        page: u32,
        id: &BlockId,
        length: u32,
    ) -> Result<RecordState, BlockError> {
        if !pack.contains_pages(page, record_pages(length)) {
            return Ok(RecordState::Absent);
        }
        let (read, bytes) = pack.read(page, HEADER_BYTES).await;
        match read {
            Ok(()) => Ok(pack.identify(&bytes, page, id, length)),
            Err(_) => Ok(RecordState::Damaged),
        }
    }

    /// Removes a record and frees its space. Returns whether it is gone. If a different record
    /// occupies the slot, it is left alone.
    ///
    /// Not synced: after a power cut the record may exist again, unreferenced, and the next sweep
    /// removes it.
    pub(crate) async fn remove(
        &self,
        id: &BlockId,
        length: u32,
        number: u32,
        page: u32,
    ) -> Result<bool, BlockError> {
        let pack = match self.pack(number).await {
            Ok(pack) => pack,
            Err(BlockError::NoSuchBlock) => return Ok(true),
            Err(BlockError::Damaged) => return Ok(false),
            Err(error) => return Err(error),
        };
        match self.find(&pack, page, id, length).await? {
            RecordState::Record(_) => {}
            RecordState::Absent => return Ok(true),
            RecordState::Damaged => return Ok(false),
        }
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let bytes = u64::from(record_pages(length)) * PAGE_BYTES as u64;
        let punched = pack.file.fallocate(mode, offset(page), bytes).await;
        match punched {
            Ok(()) => {}
            Err(Errno::OPNOTSUPP) => {
                if !self.warned_no_hole_punching.replace(true) {
                    runtime::warn!(
                        "the file system does not support hole punching, so deleted small blocks use space until their whole pack is empty"
                    );
                }
                let (written, _) = pack.file.write_at(vec![0; PAGE_BYTES], offset(page)).await;
                written.map_err(self.shared.on_fatal_error("clearing a record"))?;
            }
            Err(errno) => {
                runtime::warn!(
                    "cannot remove record {number:08x}/{page}: {}",
                    os_error(&errno)
                );
                return Ok(false);
            }
        }
        self.shared.data_dir.measure_pack(self.kind, number);
        if self.kind == PackKind::Standalone {
            let local_id = self.local_id(id, number, page);
            self.shared.damage.borrow_mut().remove(&local_id);
        }
        Ok(true)
    }

    fn local_id(&self, id: &BlockId, pack: u32, page: u32) -> LocalId {
        match self.kind {
            PackKind::Standalone => LocalId::Record { pack, page },
            PackKind::Indexed => LocalId::ById(*id),
        }
    }

    /// Removes the pack if it has no records. The highest pack stays, and so does one with an
    /// unreadable page, because the error may be transient.
    pub(crate) async fn remove_if_empty(&self, number: u32) -> Result<(), BlockError> {
        if self.numbers.borrow().last() == Some(&number) {
            return Ok(());
        }
        let Ok(pack) = self.pack(number).await else {
            return Ok(());
        };
        let mut search = RecordSearch::with_budget(EMPTY_CHECK_HEADERS_MAX);
        if let WalkStep::End = self.find_record(&pack, HEAD_PAGES, &mut search).await?
            && !search.has_skipped
        {
            self.numbers.borrow_mut().remove(&number);
            self.cache.borrow_mut().packs.remove(&number);
            self.shared
                .data_dir
                .remove_pack(self.kind, number)
                .map_err(self.shared.on_error("removing a pack"))?;
        }
        Ok(())
    }

    /// The first record at or after `page`.
    pub(crate) async fn find_record(
        &self,
        pack: &Pack<D::File>,
        page: u32,
        search: &mut RecordSearch,
    ) -> Result<WalkStep, BlockError> {
        let mut page = page.max(HEAD_PAGES);
        let end = self.end_page(pack);
        while page < end {
            if search.budget == 0 {
                return Ok(WalkStep::Paused(page));
            }
            search.budget -= 1;
            let (read, bytes) = pack.read(page, HEADER_BYTES).await;
            search.has_skipped |= read.is_err();
            if read.is_ok()
                && let Some(header) = Header::decode(&bytes, &pack.key, pack.number, page)
            {
                return Ok(WalkStep::Record(page, header));
            }
            // Skip the hole of a removed record. lseek(2) is harmless here, because nothing else
            // uses the file offset.
            let after = offset(page + 1);
            page = match rustix::fs::seek(&pack.file, SeekFrom::Data(after)) {
                // Preallocated space counts as data once read-ahead has put it in the page cache.
                Ok(data) if data == after => pack.skip_zeros(page + 1, end).await,
                Ok(data) => u32::try_from(data / PAGE_BYTES as u64).unwrap_or(end),
                Err(Errno::NXIO) => end,
                Err(errno) => return Err(self.shared.io_error("lseek in a pack", errno)),
            };
        }
        Ok(WalkStep::End)
    }

    /// The page after the last record that is on disk.
    fn end_page(&self, pack: &Pack<D::File>) -> u32 {
        self.append_queue
            .end_page(pack.number)
            .unwrap_or(pack.pages.get())
    }
}

/// The maximum number of headers to examine when checking whether a pack is empty. If damaged data
/// uses up this budget, the check is repeated at the next removal.
const EMPTY_CHECK_HEADERS_MAX: u32 = 1_024;
/// The size of a read that looks for the end of unused space.
const SKIPPED_PAGES_MAX: u32 = 16;

impl<F: DiskFile> Pack<F> {
    /// Reads at most `length` bytes from the start of `page`.
    async fn read(&self, page: u32, length: usize) -> (Result<(), Errno>, Vec<u8>) {
        self.file.read_at(Vec::new(), offset(page), length).await
    }

    /// Whether the record with this header is at `page`, and matches its id. Reports no damage.
    async fn is_intact(&self, page: u32, header: &Header) -> Result<bool, Errno> {
        let length = header.length as usize;
        let (read, bytes) = self.read(page, HEADER_BYTES + length).await;
        read?;
        let found = Header::decode(&bytes, &self.key, self.number, page);
        let block = bytes.get(HEADER_BYTES..).unwrap_or_default();
        Ok(found == Some(*header) && check::matches_id(&header.id, &header.key, block))
    }

    /// The first page from `page` on that can hold a header, as far as one read shows.
    async fn skip_zeros(&self, page: u32, end: u32) -> u32 {
        let pages = (end - page).min(SKIPPED_PAGES_MAX) as usize;
        let (Ok(()), bytes) = self.read(page, pages * PAGE_BYTES).await else {
            return page;
        };
        let is_zero = |page: &&[u8]| page.starts_with(&[0; HEADER_BYTES]);
        let zeros = bytes.chunks(PAGE_BYTES).take_while(is_zero).count();
        page + u32::try_from(zeros).unwrap_or(0)
    }

    /// Evicts the pack from the page cache (best effort), so that the next reads hit the disk.
    pub(crate) fn drop_page_cache(&self) {
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }
}

impl<F> Pack<F> {
    /// Whether a record of this many pages fits at `page`.
    fn contains_pages(&self, page: u32, pages: u32) -> bool {
        page >= HEAD_PAGES
            && page
                .checked_add(pages)
                .is_some_and(|end| end <= self.pages.get())
    }

    /// Whether `bytes`, read at `page`, are the header of block `id`.
    fn identify(&self, bytes: &[u8], page: u32, id: &BlockId, length: u32) -> RecordState {
        match Header::decode(bytes, &self.key, self.number, page) {
            Some(header) if header.id == *id && header.length == length => {
                RecordState::Record(header)
            }
            Some(_) => RecordState::Absent,
            None if Header::is_damaged_header_of(bytes, id) => RecordState::Damaged,
            None => RecordState::Absent,
        }
    }
}

impl<F> PackCache<F> {
    fn get(&mut self, number: u32) -> Option<Rc<Pack<F>>> {
        self.clock += 1;
        let (last_used, pack) = self.packs.get_mut(&number)?;
        *last_used = self.clock;
        Some(pack.clone())
    }

    fn insert(&mut self, pack: Rc<Pack<F>>) {
        if self.packs.len() >= OPEN_PACKS_MAX {
            let oldest = self
                .packs
                .iter()
                .min_by_key(|(_, (last_used, _))| *last_used);
            if let Some(number) = oldest.map(|(number, _)| *number) {
                self.packs.remove(&number);
            }
        }
        self.clock += 1;
        self.packs.insert(pack.number, (self.clock, pack));
    }
}

/// The byte offset of a page.
fn offset(page: u32) -> u64 {
    u64::from(page) * PAGE_BYTES as u64
}
