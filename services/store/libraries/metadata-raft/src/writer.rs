//! The only thread that writes. It appends records to the log, with one sync for all queued
//! records, and writes rows into the tables.
//!
//! A record counts once it is durable. Rows are written later, because the log can reproduce them
//! after a crash. So the log keeps an entry until its changes are in *files* of the tables.
//!
//! Absent on purpose: any retry. After a failed write the thread reports the error and ends, and
//! then the process ends.

use super::queue::{Queue, Record};
use super::tables::{InFiles, Tables, applied_of};
use super::types::LogId;
use crate::Error;
use raft_log::{Log, OnDisk, Purged};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedSender;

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
            if let Some((records, last)) = work.records {
                for (shard, record) in records {
                    self.add(shard, record)?;
                }
                for (shard, committed) in work.committed {
                    self.log.committed(shard, &committed)?;
                }
                self.log.commit()?;
                marked = false;
                self.say(Progress::Logged(last));
            }
            if let Some((rows, last)) = work.rows {
                let applied = rows.iter().filter_map(applied_of).collect();
                let number = self.tables.store(rows)?;
                in_files.stored(applied, number);
                self.say(Progress::Stored(last));
            }
            if self.log.segment() != segment {
                self.tidy(&purged, in_files.look(&self.tables)?)?;
                segment = self.log.segment();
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
