//! The index of small blocks: maps each id to the location of its record in the packs.
//!
//! It is a log-structured merge tree: a memtable, and sorted files ([`run`]). A full memtable is
//! flushed to a new file, and files of similar size are merged ([`compaction`]).
//!
//! Acknowledging a block does not sync the index. Each record contains its own id, and startup
//! replays the records that were written after the last flush. So a lost index loses no block; the
//! next start rebuilds it from the packs.
//!
//! Invariant: the record of every indexed id is on disk. A record is indexed after its sync, and
//! its space is freed only after its removal was flushed.

mod compaction;
mod run;

use crate::data_dir::RunRange;
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::shared::Shared;
use protocol::block::{BlockError, BlockId};
use protocol::text::os_error;
use run::{Entry, Run, RunError, Writer};
pub(crate) use run::{Location, PackPosition};
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::sync::Semaphore;

/// Entries in a full memtable, about 1.5 MB. Small in tests, so that they exercise merges.
const MEMTABLE_ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 1 << 14 };

type Memtable = BTreeMap<BlockId, Option<Location>>;

/// The index of one store.
pub(crate) struct Index<D: Disk> {
    disk: D,
    shared: Rc<Shared>,
    /// Entries that have not been flushed yet.
    memtable: RefCell<Memtable>,
    /// Entries that are being flushed.
    flushing: RefCell<Rc<Memtable>>,
    /// The sorted files, the oldest first.
    runs: RefCell<Vec<Rc<Run<D::File>>>>,
    /// For each partition, the result of the last search in the files. A block is looked up several
    /// times while it is stored, read or scrubbed, and each search reads pages of every file.
    last_searches: RefCell<BTreeMap<u8, Entry>>,
    flush_lock: Semaphore,
    is_compacting: Cell<bool>,
}

impl<D: Disk> Index<D> {
    /// Opens the index on disk. Returns it with the position from which records still need
    /// indexing. If a file is unusable, all files are removed, and all records must be reindexed.
    pub(crate) fn open(disk: D, shared: Rc<Shared>) -> Result<(Self, PackPosition), BlockError> {
        let io_error = shared.on_error("opening the index of small blocks");
        let data_dir = &shared.data_dir;
        let mut ranges = data_dir.index_runs().map_err(io_error)?;
        // A merged file comes before its inputs, which a crash may have left behind.
        ranges.sort_by_key(|range| (range.first, std::cmp::Reverse(range.last)));
        let (mut runs, mut next, mut error): (Vec<Rc<Run<D::File>>>, u32, _) =
            (Vec::new(), 0, None);
        for range in &ranges {
            if range.last < next {
                data_dir.remove_run(*range).map_err(io_error)?;
                continue;
            }
            let file = disk.adopt(data_dir.open_run(*range).map_err(io_error)?);
            match Run::open(file, *range) {
                Ok(run) if range.first == next => runs.push(Rc::new(run)),
                Ok(_) => error = Some(RunError::Corrupt),
                Err(found) => error = Some(found),
            }
            next = range.last.saturating_add(1);
        }
        if let Some(error) = error {
            runtime::error!(
                "the index of small blocks is damaged ({error}); rebuilding it from the packs"
            );
            runs.clear();
            for range in data_dir.index_runs().map_err(io_error)? {
                data_dir.remove_run(range).map_err(io_error)?;
            }
        }
        let indexed_to = runs.last().map_or((0, 0), |run| run.indexed_to);
        let index = Self {
            disk,
            shared,
            memtable: RefCell::default(),
            flushing: RefCell::default(),
            runs: RefCell::new(runs),
            last_searches: RefCell::default(),
            flush_lock: Semaphore::new(1),
            is_compacting: Cell::new(false),
        };
        Ok((index, indexed_to))
    }

    /// The location of the block's record.
    pub(crate) fn find(&self, id: &BlockId) -> Result<Option<Location>, BlockError> {
        if let Some(location) = self.memtable.borrow().get(id) {
            return Ok(*location);
        }
        if let Some(location) = self.flushing.borrow().get(id) {
            return Ok(*location);
        }
        if let Some((last, location)) = self.last_searches.borrow().get(&id.partition())
            && last == id
        {
            return Ok(*location);
        }
        let location = self.search_runs(id)?;
        let mut last_searches = self.last_searches.borrow_mut();
        last_searches.insert(id.partition(), (*id, location));
        Ok(location)
    }

    fn search_runs(&self, id: &BlockId) -> Result<Option<Location>, BlockError> {
        for run in self.runs.borrow().iter().rev() {
            match run.find(id) {
                Ok(None) => {}
                Ok(Some(location)) => return Ok(location),
                Err(error) => return Err(self.discard(error)),
            }
        }
        Ok(None)
    }

    /// The ids in `partition`, in order, with the locations of their records.
    pub(crate) fn partition_entries(
        &self,
        partition: u8,
    ) -> Result<Vec<(BlockId, Location)>, BlockError> {
        let mut found: Vec<Entry> = Vec::new();
        let mut all = Vec::new();
        let mut add = |found: &mut Vec<Entry>| {
            // Newer entries come first, and deduplication keeps the first entry for each id.
            all.append(found);
            all.sort_by_key(|(id, _)| *id);
            all.dedup_by_key(|(id, _)| *id);
        };
        let flushing = self.flushing.borrow().clone();
        for map in [&*self.memtable.borrow(), &*flushing] {
            let (mut low, mut high) = ([0; 32], [u8::MAX; 32]);
            (low[0], high[0]) = (partition, partition);
            let part = map.range(BlockId(low)..=BlockId(high));
            found.extend(part.map(|(id, location)| (*id, *location)));
            add(&mut found);
        }
        for run in self.runs.borrow().iter().rev() {
            let read = run.partition_entries(partition, &mut found);
            read.map_err(|error| self.discard(error))?;
            add(&mut found);
        }
        let live = all
            .into_iter()
            .filter_map(|(id, location)| Some((id, location?)));
        Ok(live.collect())
    }

    /// Indexes a record, or its removal (`None`).
    pub(crate) fn insert(&self, id: BlockId, location: Option<Location>) {
        self.memtable.borrow_mut().insert(id, location);
    }

    /// Whether the memtable should be flushed.
    pub(crate) fn is_full(&self) -> bool {
        self.memtable.borrow().len() >= MEMTABLE_ENTRIES_MAX
    }

    /// Flushes the memtable. `indexed_to` returns the position up to which all records have been
    /// indexed; if it has moved back, it is recorded even without entries. If the disk is full, the
    /// entries stay in memory.
    pub(crate) async fn flush(
        &self,
        indexed_to: impl Fn() -> PackPosition,
    ) -> Result<(), BlockError> {
        let _permit = self.flush_lock.acquire().await;
        // Captured atomically, so that the position matches exactly these entries.
        let (indexed_to, flushing) = (indexed_to(), Rc::new(self.memtable.take()));
        let recorded = self.runs.borrow().last().map(|run| run.indexed_to);
        if flushing.is_empty() && recorded <= Some(indexed_to) {
            return Ok(());
        }
        self.flushing.replace(flushing.clone());
        let next = self
            .runs
            .borrow()
            .last()
            .map_or(0, |run| run.range.last + 1);
        let range = RunRange {
            first: next,
            last: next,
        };
        let written = async {
            let file = self.disk.adopt(self.shared.data_dir.create_run(range)?);
            let mut writer = Writer::new(file, range);
            for (id, location) in flushing.iter() {
                writer.push(&(*id, *location)).await?;
            }
            let run = writer.finish(indexed_to).await?;
            self.publish(range).await?;
            Ok(run)
        };
        let result = match written.await {
            Ok(run) => {
                self.runs.borrow_mut().push(Rc::new(run));
                self.last_searches.take();
                Ok(())
            }
            Err(errno) => {
                let mut memtable = self.memtable.borrow_mut();
                for (id, location) in flushing.iter() {
                    memtable.entry(*id).or_insert(*location);
                }
                let _ = self.shared.data_dir.abandon_run(range);
                Err(self
                    .shared
                    .io_error("writing the index of small blocks", errno))
            }
        };
        self.flushing.take();
        result
    }

    /// Renames a synced file into place. The rename is durable when this returns.
    async fn publish(&self, range: RunRange) -> Result<(), Errno> {
        let data_dir = &self.shared.data_dir;
        data_dir.publish_run(range)?;
        let directory = self.disk.adopt(data_dir.open_index_directory()?);
        directory.sync(SyncMode::All).await
    }

    /// Removes a damaged index and puts the store in the failed state. The next start rebuilds the
    /// index.
    fn discard(&self, error: RunError) -> BlockError {
        let errno = match error {
            RunError::Unreadable(errno) => errno,
            RunError::Corrupt => Errno::UCLEAN,
        };
        for run in self.runs.borrow().iter() {
            if let Err(errno) = self.shared.data_dir.remove_run(run.range) {
                runtime::warn!("cannot remove a damaged index file: {}", os_error(&errno));
            }
        }
        let operation = "the index of small blocks is damaged and will be rebuilt from the packs";
        self.shared.fatal_error(operation, errno)
    }
}
