//! The only thread that writes. It appends records to the log, with one sync for all queued
//! records, and writes rows into the tables.
//!
//! A record takes effect once it is durable. Rows are written later, because the log can reproduce
//! them after a crash. So the log keeps an entry until its changes are *flushed* to table files. A
//! failed write is never retried: the thread reports the error and stops, and the process exits.

use super::merger::Merger;
use super::queue::{Queue, Record, Work};
use super::tables::{FlushedEntries, Tables, parse_applied};
use super::types::LogId;
use crate::Error;
use crate::simulation::Simulation;
use fjall::Slice;
use raft_log::{Log, OnDisk, Purged};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;

/// The maximum wait for further records after a sync, as a multiple of the sync's duration.
const GATHER_SYNCS: u32 = 4;
/// The absolute cap on the group commit wait. It must allow the clients to send their next writes.
const GATHER_TIMEOUT: Duration = Duration::from_millis(2);

/// A report of the writer thread.
#[derive(Debug)]
pub(crate) enum Progress {
    /// All log jobs up to this number are durable.
    Logged(u64),
    /// All row jobs up to this number can be read from the tables.
    Stored(u64),
    /// A write has failed. No further jobs will run.
    Failed(Error),
}

/// The state of the writer thread.
pub(crate) struct Writer {
    pub(crate) log: Log<OnDisk>,
    pub(crate) tables: Arc<Tables>,
    pub(crate) merger: Merger,
    pub(crate) queue: Arc<Queue>,
    pub(crate) progress: UnboundedSender<Progress>,
}

/// The state that the writer keeps from one batch to the next.
struct Position {
    is_end_marked: bool,
    segment: u64,
    purged: BTreeMap<u16, LogId>,
    flushed: FlushedEntries,
}

impl Writer {
    /// Writes batch after batch until the queue is closed or a write fails.
    pub(crate) fn run(mut self) {
        if let Err(error) = self.write_until_closed() {
            self.report(Progress::Failed(error));
        }
    }

    fn report(&self, progress: Progress) {
        // The receiver is dropped only when the process exits.
        let _ = self.progress.send(progress);
    }

    /// Like [`Self::run`], as a task of a simulation.
    pub(crate) async fn run_simulated(mut self, simulation: Simulation) {
        let written = async {
            let mut position = self.position()?;
            while let Some(work) = self.queue.take_async(position.is_end_marked).await {
                (simulation.wait_for_disk)().await;
                self.write(work, &mut position)?;
            }
            self.close()
        };
        if let Err(error) = written.await {
            self.report(Progress::Failed(error));
        }
    }

    fn write_until_closed(&mut self) -> Result<(), Error> {
        let mut position = self.position()?;
        while let Some(work) = self.queue.take(position.is_end_marked) {
            if let Some((count, until)) = self.write(work, &mut position)? {
                self.queue.gather(count, until);
            }
        }
        self.close()
    }

    fn position(&self) -> Result<Position, Error> {
        let shards = self.log.shards().keys().copied();
        Ok(Position {
            is_end_marked: true,
            segment: self.log.segment(),
            purged: BTreeMap::new(),
            flushed: FlushedEntries::of(&self.tables, shards)?,
        })
    }

    /// Writes one batch, or marks the end of the log if there is none. Returns the result of
    /// [`Self::write_records`].
    fn write(
        &mut self,
        work: Option<Work>,
        position: &mut Position,
    ) -> Result<Option<(usize, Instant)>, Error> {
        let Some(work) = work else {
            self.log.mark()?;
            position.is_end_marked = true;
            return Ok(None);
        };
        position.purged.extend(work.purged);
        let mut next_group = None;
        if let Some((records, last)) = work.records {
            next_group = self.write_records(records, work.writers, work.committed)?;
            position.is_end_marked = false;
            self.report(Progress::Logged(last));
        }
        if let Some((rows, last)) = work.rows {
            let applied = rows.iter().filter_map(parse_applied).collect();
            let number = self.tables.store(rows)?;
            position.flushed.record_batch(applied, number);
            self.report(Progress::Stored(last));
            self.merger.throttle(&self.tables)?;
        }
        if self.log.segment() != position.segment {
            self.compact_log(&position.purged, position.flushed.refresh(&self.tables)?)?;
            position.segment = self.log.segment();
        }
        Ok(next_group)
    }

    fn close(&mut self) -> Result<(), Error> {
        #[cfg(any(test, feature = "testing"))]
        if self.queue.is_abandoned() {
            return Ok(());
        }
        self.log.close()?;
        // After this the next start need not reproduce any rows.
        self.tables.flush()
    }

    /// Makes records durable. If several clients write at the same time, returns how many writers
    /// the next sync should wait for, and until when.
    ///
    /// Clients send their next write soon after a response. Without this wait they would split into
    /// groups that sync alternately, and each write would wait for two syncs.
    fn write_records(
        &mut self,
        records: Vec<(u16, Record)>,
        synced_writers: usize,
        committed: BTreeMap<u16, Slice>,
    ) -> Result<Option<(usize, Instant)>, Error> {
        for (shard, record) in records {
            self.add(shard, record)?;
        }
        for (shard, committed) in committed {
            self.log.committed(shard, &committed)?;
        }
        let start = Instant::now();
        self.log.commit()?;
        let until = Instant::now() + (start.elapsed() * GATHER_SYNCS).min(GATHER_TIMEOUT);
        let writers = synced_writers + self.queue.writers();
        Ok((writers > 1).then_some((writers, until)))
    }

    fn add(&mut self, shard: u16, record: Record) -> Result<(), Error> {
        match record {
            Record::Entry(index, entry) => self.log.add_entry(shard, index, &entry)?,
            Record::Truncate(from) => self.log.truncate(shard, from)?,
            Record::Vote(vote) => self.log.vote(shard, &vote)?,
            Record::InstallSnapshot(upto) => self.log.install_snapshot(shard, to_purged(&upto)?)?,
            Record::Shrink => self.log.shrink()?,
            Record::Note(note) => self.log.note(&note)?,
        }
        Ok(())
    }

    /// Removes the log entries that no shard needs and whose rows are flushed to table files.
    fn compact_log(
        &mut self,
        purged: &BTreeMap<u16, LogId>,
        flushed: &BTreeMap<u16, LogId>,
    ) -> Result<(), Error> {
        let mut removable = BTreeMap::new();
        let mut needs_flush = false;
        for (shard, purged) in purged {
            let flushed = flushed.get(shard).copied();
            needs_flush |= flushed < Some(*purged);
            if let Some(upto) = flushed.min(Some(*purged)) {
                removable.insert(*shard, to_purged(&upto)?);
            }
        }
        if self.log.compact(removable)? && needs_flush {
            self.merger.start_flush();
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
