//! Implements openraft's storage traits for a shard's log.

use super::shard::Shard;
use super::types::{Entry, LogId, Types, Vote};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::rc::Rc;

/// The maximum size of the entries that are read at once for a follower, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;
/// The same for a follower that is behind, whose line may be slow.
const CATCH_UP_BYTES_MAX: usize = 64 << 10;
/// The same for a read that does not continue the previous one. openraft finds the end of a
/// follower's log by bisection, and sends entries with each probe.
const PROBE_BYTES_MAX: usize = 4 << 10;

/// The log of one shard.
#[derive(Clone)]
pub(crate) struct Log {
    shard: Rc<Shard>,
    /// The index after the previous read. Each follower has its own reader.
    next_read: Option<u64>,
}

impl Log {
    pub(crate) fn new(shard: &Rc<Shard>) -> Self {
        Self {
            shard: shard.clone(),
            next_read: None,
        }
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        self.shard
            .entries(from, to, usize::MAX)
            .map_err(io::Error::other)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shard.raft_state().vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        from: u64,
        to: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let bytes_max = match self.next_read == Some(from) {
            _ if from > self.shard.applied_index() => READ_BYTES_MAX,
            true => CATCH_UP_BYTES_MAX,
            false => PROBE_BYTES_MAX,
        };
        let entries = self
            .shard
            .entries(from, to, bytes_max)
            .map_err(io::Error::other)?;
        self.next_read = Some(from + entries.len() as u64);
        Ok(entries)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let raft_state = self.shard.raft_state();
        Ok(LogState {
            last_purged_log_id: raft_state.purged,
            last_log_id: raft_state.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.shard.save_vote(vote).await.map_err(io::Error::other)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let saved = self.shard.save_committed(committed);
        saved.map_err(io::Error::other)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shard.raft_state().committed)
    }

    async fn append<I>(&mut self, entries: I, stored: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // If the disk fails, nothing is reported here, because the whole process exits
        // (`Disk::handle_progress`).
        let done = move || stored.io_completed(Ok(()));
        self.shard.append(entries, done).map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.shard.truncate_after(last);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.shard.purge(upto);
        Ok(())
    }
}
