//! The queue of records and rows from the serving thread to the writing thread (`writer.rs`).

use super::types::LogId;
use fjall::Slice;
use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// After this long without a record, the writing thread marks the end of the durable log.
const QUIET: Duration = Duration::from_secs(1);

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
    Cut(u64),
    /// The vote.
    Vote(Slice),
    /// A durable snapshot replaces all entries up to and including this one.
    Jump(LogId),
    /// The note, which belongs to no shard and replaces the previous one.
    Note(Slice),
}

/// When rows are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum When {
    /// After a short delay. For rows that the log can reproduce.
    Lazily,
    /// Immediately.
    Soon,
}

/// The queue from the serving thread to the writing thread.
#[derive(Default)]
pub(crate) struct Queue {
    queued: Mutex<Queued>,
    wake: Condvar,
}

#[derive(Default)]
struct Queued {
    records: Gathered<(u16, Record)>,
    rows: Gathered<Write>,
    /// The last committed entry of each shard's log. These are hints for the next start, and are
    /// written together with other records.
    committed: BTreeMap<u16, Slice>,
    /// The last entry that each shard no longer needs. The log may still need it to reproduce rows.
    purged: BTreeMap<u16, LogId>,
    /// While the writing thread [gathers](Queue::gather) records: their number that wakes it.
    awaited: usize,
    closed: bool,
    #[cfg(any(test, feature = "testing"))]
    abandoned: bool,
}

/// Queued jobs of one kind.
struct Gathered<T> {
    items: Vec<T>,
    /// The number of the last job, and whether the jobs are to be written now.
    last: u64,
    due: bool,
}

impl<T> Default for Gathered<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            last: 0,
            due: false,
        }
    }
}

impl<T> Gathered<T> {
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

/// The next work of the writing thread.
pub(super) struct Work {
    pub(super) records: Option<(Vec<(u16, Record)>, u64)>,
    pub(super) rows: Option<(Vec<Write>, u64)>,
    pub(super) committed: BTreeMap<u16, Slice>,
    pub(super) purged: BTreeMap<u16, LogId>,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Queued> {
        // A panic ends the process, so no thread sees a partial change.
        self.queued.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a job of records of a shard after all others. The caller numbers the jobs in
    /// increasing order. A job that is not `due` is written together with a later one.
    pub(crate) fn log(&self, number: u64, shard: u16, records: Vec<Record>, due: bool) {
        let records = records.into_iter().map(|record| (shard, record)).collect();
        self.add(due, |queued| queued.records.add(number, records, due));
    }

    /// Like [`Self::log`], for rows.
    pub(crate) fn store(&self, number: u64, writes: Vec<Write>, when: When) {
        let due = when == When::Soon;
        self.add(due, |queued| queued.rows.add(number, writes, due));
    }

    /// Makes the queued rows due, if there are any.
    pub(crate) fn nudge(&self) {
        let mut some = false;
        self.add(false, |queued| {
            some = !queued.rows.items.is_empty();
            queued.rows.due |= some;
        });
        if some {
            self.wake.notify_one();
        }
    }

    pub(crate) fn committed(&self, shard: u16, committed: Slice) {
        self.add(false, |queued| {
            drop(queued.committed.insert(shard, committed))
        });
    }

    pub(crate) fn purged(&self, shard: u16, upto: LogId) {
        self.add(false, |queued| {
            queued.purged.insert(shard, upto);
        });
    }

    fn add(&self, due: bool, add: impl FnOnce(&mut Queued)) {
        let mut queued = self.lock();
        #[cfg(any(test, feature = "testing"))]
        if queued.abandoned {
            return;
        }
        add(&mut queued);
        let wakes = due && queued.records.items.len() >= queued.awaited;
        // The lock is released before the thread is woken. Otherwise the thread would have to wait
        // for it.
        drop(queued);
        if wakes {
            self.wake.notify_one();
        }
    }

    /// Makes the thread write all queued data and end.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.wake.notify_one();
    }

    /// Makes the thread end as if it were killed. Discards all queued data and all later jobs.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn abandon(&self) {
        *self.lock() = Queued {
            closed: true,
            abandoned: true,
            ..Queued::default()
        };
        self.wake.notify_one();
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn is_abandoned(&self) -> bool {
        self.lock().abandoned
    }

    /// The number of queued records.
    pub(super) fn records(&self) -> usize {
        self.lock().records.items.len()
    }

    /// Waits until `count` records are queued, but not beyond `until`.
    pub(super) fn gather(&self, count: usize, until: Instant) {
        let mut queued = self.lock();
        queued.awaited = count;
        let within = until.saturating_duration_since(Instant::now());
        let is_short = |queued: &mut Queued| queued.records.items.len() < count && !queued.closed;
        let woken = self.wake.wait_timeout_while(queued, within, is_short);
        woken.unwrap_or_else(PoisonError::into_inner).0.awaited = 0;
    }

    /// Waits for work. Returns `Some(None)` if there is none for [`QUIET`] and `marked` is false,
    /// and `None` after the queue was closed.
    pub(super) fn take(&self, marked: bool) -> Option<Option<Work>> {
        let mut queued = self.lock();
        loop {
            let closed = queued.closed;
            let (records, rows) = (queued.records.take(closed), queued.rows.take(closed));
            if records.is_some() || rows.is_some() {
                let hints = records.is_some();
                return Some(Some(Work {
                    records,
                    rows,
                    committed: take_if(hints, &mut queued.committed),
                    purged: std::mem::take(&mut queued.purged),
                }));
            }
            if closed {
                return None;
            }
            if marked {
                let woken = self.wake.wait(queued);
                queued = woken.unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let woken = self.wake.wait_timeout(queued, QUIET);
            let (woken, waited) = woken.unwrap_or_else(PoisonError::into_inner);
            if waited.timed_out() {
                return Some(None);
            }
            queued = woken;
        }
    }
}

fn take_if<T: Default>(taken: bool, from: &mut T) -> T {
    if taken {
        std::mem::take(from)
    } else {
        T::default()
    }
}
