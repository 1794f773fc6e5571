//! The queue of records and rows from the serving thread to the writer thread (`writer.rs`).

use super::types::LogId;
use fjall::Slice;
use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// After this long without a record, the writer thread marks the end of the durable log.
const IDLE_DELAY: Duration = Duration::from_secs(1);

/// A row to write, or to remove if `value` is `None`.
#[derive(Debug, Clone)]
pub(crate) struct Write {
    pub(crate) key: Slice,
    pub(crate) value: Option<Slice>,
}

/// A log record of one shard.
#[derive(Debug, Clone)]
pub(crate) enum Record {
    /// An entry, with its index.
    Entry(u64, Vec<u8>),
    /// Removes all entries from this index on.
    Truncate(u64),
    /// The vote.
    Vote(Slice),
    /// A durable snapshot replaces all entries up to and including this one.
    InstallSnapshot(LogId),
    /// Frees the segments without live entries at once.
    Shrink,
    /// The note, which belongs to no shard and replaces the previous one.
    Note(Slice),
}

/// When rows are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// After a short delay. For rows that the log can reproduce.
    Lazy,
    /// Immediately.
    Immediate,
}

/// The queue from the serving thread to the writer thread.
#[derive(Default)]
pub(crate) struct Queue {
    queued: Mutex<QueueState>,
    wake: Condvar,
    /// Replaces `wake` in a simulation, where the writer is a task.
    wake_task: Notify,
}

#[derive(Default)]
struct QueueState {
    records: Batch<(u16, Record)>,
    /// The number of writers that wait for `records`.
    writers: usize,
    rows: Batch<Write>,
    /// The last committed entry of each shard's log. These are hints for the next start, and are
    /// written together with other records.
    committed: BTreeMap<u16, Slice>,
    /// The last entry that each shard no longer needs. The log may still need it to reproduce rows.
    purged: BTreeMap<u16, LogId>,
    /// The number of waiting writers that wakes the writer thread during [`Queue::gather`].
    wake_threshold: usize,
    closed: bool,
    #[cfg(any(test, feature = "testing"))]
    abandoned: bool,
}

impl QueueState {
    fn take_work(&mut self) -> Option<Work> {
        let (records, rows) = (self.records.take(self.closed), self.rows.take(self.closed));
        let hints = records.is_some();
        (hints || rows.is_some()).then(|| Work {
            records,
            writers: std::mem::take(&mut self.writers),
            rows,
            committed: take_if(hints, &mut self.committed),
            purged: std::mem::take(&mut self.purged),
        })
    }
}

/// Queued jobs of one kind.
struct Batch<T> {
    items: Vec<T>,
    /// The number of the last job, and whether the jobs should be written now.
    last: u64,
    due: bool,
}

impl<T> Default for Batch<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            last: 0,
            due: false,
        }
    }
}

impl<T> Batch<T> {
    fn add(&mut self, number: u64, items: Vec<T>, due: bool) {
        self.items.extend(items);
        self.last = number;
        self.due |= due;
    }

    /// Returns all items with the number of the last job, if they are due.
    fn take(&mut self, closed: bool) -> Option<(Vec<T>, u64)> {
        if !self.due && (!closed || self.items.is_empty()) {
            return None;
        }
        self.due = false;
        Some((std::mem::take(&mut self.items), self.last))
    }
}

/// The next batch of work for the writer thread.
pub(super) struct Work {
    pub(super) records: Option<(Vec<(u16, Record)>, u64)>,
    /// The number of writers that wait for `records`.
    pub(super) writers: usize,
    pub(super) rows: Option<(Vec<Write>, u64)>,
    pub(super) committed: BTreeMap<u16, Slice>,
    pub(super) purged: BTreeMap<u16, LogId>,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        // A panic aborts the process, so no thread sees a partial change.
        self.queued.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_writer(&self) {
        match crate::simulation::active() {
            None => self.wake.notify_one(),
            Some(_) => self.wake_task.notify_one(),
        }
    }

    /// Appends a log job for a shard to the queue. The caller numbers the jobs in increasing order.
    /// A job without `writers` is written together with a later one.
    pub(crate) fn log(&self, number: u64, shard: u16, records: Vec<Record>, writers: usize) {
        let records = records.into_iter().map(|record| (shard, record)).collect();
        let due = writers > 0;
        self.add(due, |queued| {
            queued.writers += writers;
            queued.records.add(number, records, due);
        });
    }

    /// Like [`Self::log`], for rows.
    pub(crate) fn store(&self, number: u64, writes: Vec<Write>, urgency: Urgency) {
        let due = urgency == Urgency::Immediate;
        self.add(due, |queued| queued.rows.add(number, writes, due));
    }

    /// Makes the queued rows due, if there are any.
    pub(crate) fn flush_rows(&self) {
        let mut has_rows = false;
        self.add(false, |queued| {
            has_rows = !queued.rows.items.is_empty();
            queued.rows.due |= has_rows;
        });
        if has_rows {
            self.wake_writer();
        }
    }

    pub(crate) fn set_committed(&self, shard: u16, committed: Slice) {
        self.add(false, |queued| {
            drop(queued.committed.insert(shard, committed))
        });
    }

    pub(crate) fn set_purged(&self, shard: u16, upto: LogId) {
        self.add(false, |queued| {
            queued.purged.insert(shard, upto);
        });
    }

    fn add(&self, due: bool, add: impl FnOnce(&mut QueueState)) {
        let mut queued = self.lock();
        #[cfg(any(test, feature = "testing"))]
        if queued.abandoned {
            return;
        }
        add(&mut queued);
        let wakes = due && queued.writers >= queued.wake_threshold;
        // The lock is released before the thread is woken. Otherwise the thread would have to wait
        // for it.
        drop(queued);
        if wakes {
            self.wake_writer();
        }
    }

    /// Makes the thread write all queued data and exit.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.wake_writer();
    }

    /// Makes the thread exit as if it were killed. Discards all queued data and all later jobs.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn abandon(&self) {
        *self.lock() = QueueState {
            closed: true,
            abandoned: true,
            ..QueueState::default()
        };
        self.wake_writer();
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn is_abandoned(&self) -> bool {
        self.lock().abandoned
    }

    /// The number of writers that wait for the queued records.
    pub(super) fn writers(&self) -> usize {
        self.lock().writers
    }

    /// Waits until `count` writers have queued records, but not beyond `until`.
    pub(super) fn gather(&self, count: usize, until: Instant) {
        let mut queued = self.lock();
        queued.wake_threshold = count;
        let timeout = until.saturating_duration_since(Instant::now());
        let is_short = |queued: &mut QueueState| queued.writers < count && !queued.closed;
        let woken = self.wake.wait_timeout_while(queued, timeout, is_short);
        woken
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .wake_threshold = 0;
    }

    /// Waits for work. Returns `Some(None)` if there is none for [`IDLE_DELAY`] and `is_end_marked`
    /// is false, and `None` after the queue was closed.
    pub(super) fn take(&self, is_end_marked: bool) -> Option<Option<Work>> {
        let mut queued = self.lock();
        loop {
            if let Some(work) = queued.take_work() {
                return Some(Some(work));
            }
            if queued.closed {
                return None;
            }
            if is_end_marked {
                let woken = self.wake.wait(queued);
                queued = woken.unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let woken = self.wake.wait_timeout(queued, IDLE_DELAY);
            let (woken, waited) = woken.unwrap_or_else(PoisonError::into_inner);
            if waited.timed_out() {
                return Some(None);
            }
            queued = woken;
        }
    }

    /// Like [`Self::take`], for a task.
    pub(super) async fn take_async(&self, is_end_marked: bool) -> Option<Option<Work>> {
        loop {
            if let Some(work) = self.lock().take_work() {
                return Some(Some(work));
            }
            if self.lock().closed {
                return None;
            }
            let woken = self.wake_task.notified();
            if is_end_marked {
                woken.await;
            } else if tokio::time::timeout(IDLE_DELAY, woken).await.is_err() {
                return Some(None);
            }
        }
    }
}

fn take_if<T: Default>(condition: bool, from: &mut T) -> T {
    if condition {
        std::mem::take(from)
    } else {
        T::default()
    }
}
