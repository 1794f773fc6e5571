//! The only thread that writes. It appends records to the log, with one sync for all queued
//! records, and writes rows into the tables.
//!
//! A record counts once it is durable. Rows are written later, because the log can reproduce them
//! after a crash. So the log keeps an entry until its changes are in *files* of the tables.
//!
//! Absent on purpose: any retry. After a failed write the thread reports the error and ends, and
//! then the process ends.

use super::merger::Merger;
use super::queue::{Queue, Record};
use super::tables::{InFiles, Tables, applied_of};
use super::types::LogId;
use crate::Error;
use fjall::Slice;
use raft_log::{Log, OnDisk, Purged};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;

/// After a sync, the wait for further records takes at most as long as this many such syncs …
const GATHER_SYNCS: u32 = 4;
/// … and at most this long. A wait that ends before the clients are back gains nothing.
const GATHER_MAX: Duration = Duration::from_millis(2);

/// A report of the writing thread.
#[derive(Debug)]
pub(crate) enum Progress {
    /// All jobs of records up to this number are durable.
    Logged(u64),
    /// All jobs of rows up to this number can be read from the tables.
    Stored(u64),
    /// A write has failed. No further job is done.
    Failed(Error),
}

/// The state of the writing thread.
pub(crate) struct Writer {
    pub(crate) log: Log<OnDisk>,
    pub(crate) tables: Tables,
    pub(crate) merger: Merger,
    pub(crate) queue: Arc<Queue>,
    pub(crate) progress: UnboundedSender<Progress>,
}

impl Writer {
    /// Writes batch after batch until the queue is closed or a write fails.
    pub(crate) fn run(mut self) {
        if let Err(error) = self.work() {
            self.say(Progress::Failed(error));
        }
    }

    fn say(&self, progress: Progress) {
        // The receiver is dropped only when the process ends.
        let _ = self.progress.send(progress);
    }

    fn work(&mut self) -> Result<(), Error> {
        let mut marked = true;
        let mut segment = self.log.segment();
        let mut purged = BTreeMap::new();
        let shards = self.log.shards().keys().copied();
        let mut in_files = InFiles::of(&self.tables, shards)?;
        while let Some(work) = self.queue.take(marked) {
            let Some(work) = work else {
                self.log.mark()?;
                marked = true;
                continue;
            };
            purged.extend(work.purged);
            let mut next_group = None;
            if let Some((records, last)) = work.records {
                next_group = self.write_records(records, work.committed)?;
                marked = false;
                self.say(Progress::Logged(last));
            }
            if let Some((rows, last)) = work.rows {
                let applied = rows.iter().filter_map(applied_of).collect();
                let number = self.tables.store(rows)?;
                in_files.stored(applied, number);
                self.say(Progress::Stored(last));
                self.merger.keep_up(&self.tables)?;
            }
            if self.log.segment() != segment {
                self.tidy(&purged, in_files.look(&self.tables)?)?;
                segment = self.log.segment();
            }
            if let Some((count, until)) = next_group {
                self.queue.gather(count, until);
            }
        }
        #[cfg(any(test, feature = "testing"))]
        if self.queue.is_abandoned() {
            return Ok(());
        }
        self.log.close()?;
        // After this the next start need not reproduce any rows.
        self.tables.write_out()
    }

    /// Makes records durable. If several clients write at the same time, returns how many records
    /// the next sync should wait for, and until when.
    ///
    /// Clients send their next write soon after an answer. Without this wait they would split into
    /// groups that sync in turns, and each write would wait for two syncs.
    fn write_records(
        &mut self,
        records: Vec<(u16, Record)>,
        committed: BTreeMap<u16, Slice>,
    ) -> Result<Option<(usize, Instant)>, Error> {
        let synced = records.len();
        for (shard, record) in records {
            self.add(shard, record)?;
        }
        for (shard, committed) in committed {
            self.log.committed(shard, &committed)?;
        }
        let begun = Instant::now();
        self.log.commit()?;
        let until = Instant::now() + (begun.elapsed() * GATHER_SYNCS).min(GATHER_MAX);
        let writers = synced + self.queue.records();
        Ok((writers > 1).then_some((writers, until)))
    }

    fn add(&mut self, shard: u16, record: Record) -> Result<(), Error> {
        match record {
            Record::Entry(index, entry) => self.log.add_entry(shard, index, &entry)?,
            Record::Cut(from) => self.log.truncate(shard, from)?,
            Record::Vote(vote) => self.log.vote(shard, &vote)?,
            Record::Jump(upto) => self.log.install_snapshot(shard, to_purged(&upto)?)?,
            Record::Note(note) => self.log.note(&note)?,
        }
        Ok(())
    }

    /// Removes the log entries that no shard needs and whose rows are in files of the tables.
    fn tidy(
        &mut self,
        purged: &BTreeMap<u16, LogId>,
        in_files: &BTreeMap<u16, LogId>,
    ) -> Result<(), Error> {
        let mut gone = BTreeMap::new();
        let mut behind = false;
        for (shard, purged) in purged {
            let in_files = in_files.get(shard).copied();
            behind |= in_files < Some(*purged);
            if let Some(upto) = in_files.min(Some(*purged)) {
                gone.insert(*shard, to_purged(&upto)?);
            }
        }
        if self.log.compact(gone)? && behind {
            self.tables.begin_file()?;
        }
        Ok(())
    }
}

pub(super) fn to_purged(upto: &LogId) -> Result<Purged, Error> {
    Ok(Purged {
        index: upto.index,
        id: super::encoding::encode(upto)?.to_vec(),
    })
}
