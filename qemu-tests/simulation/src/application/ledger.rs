//! What the writers of the volume have done, and what each of them may therefore find.
//!
//! Epochs order the writers. Each one must find a state that its predecessor's disk could have
//! after a power cut: all writes before some flush, any of the writes up to the next flush, and
//! none after that. That state includes every durable write, and no write that began after a later
//! writer had opened the volume.

use crate::event;
use crate::world::{fail, now};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// The size of a chunk of the volume service.
pub(super) const CHUNK_PAGES: usize = 64;
/// The part of the volume that is used.
pub(super) const PAGES: usize = 2 * CHUNK_PAGES;

const ONE_WRITER: &str = "a volume has one writer";

pub(super) struct Ledger {
    /// `--write-lag`, or zero.
    lag: Duration,
    /// The epochs in which the volume was opened.
    epochs: RefCell<BTreeSet<u64>>,
    /// The last writer that has read the whole volume before another one opened it.
    last: RefCell<Option<Rc<Tenure>>>,
    values: Cell<u64>,
}

/// The operations of one writer.
pub(super) struct Tenure {
    ledger: &'static Ledger,
    epoch: u64,
    /// The value of each page at its start.
    found: Vec<u64>,
    writes: RefCell<Vec<Write>>,
    /// For each completed flush, the number of writes before it.
    flushes: RefCell<Vec<usize>>,
    /// The number of writes that must survive.
    durable: Cell<usize>,
    /// What the next writer has found.
    left_behind: OnceCell<Vec<u64>>,
}

struct Write {
    pages: Range<usize>,
    value: u64,
    /// Whether a later writer had opened the volume when it began.
    is_late: bool,
    completed: Option<Duration>,
}

impl Ledger {
    pub(super) fn new(lag: Duration) -> Self {
        Self {
            lag,
            epochs: RefCell::default(),
            last: RefCell::default(),
            values: Cell::new(0),
        }
    }

    pub(super) fn new_value(&self) -> u64 {
        self.values.update(|values| values + 1);
        self.values.get()
    }

    pub(super) fn newest_epoch(&self) -> u64 {
        self.epochs.borrow().last().copied().unwrap_or(0)
    }

    /// The epoch of the last writer that has read the whole volume, and its durable writes.
    pub(super) fn progress(&self) -> (u64, usize) {
        let last = self.last.borrow();
        last.as_ref()
            .map_or((0, 0), |last| (last.epoch, last.durable.get()))
    }

    pub(super) fn record_opening(&self, epoch: u64) {
        if !self.epochs.borrow_mut().insert(epoch) {
            fail(ONE_WRITER, format_args!("two have epoch {epoch}"));
        }
    }

    /// Checks what a new writer has found. One that has already been replaced may find anything.
    pub(super) fn begin_tenure(&'static self, epoch: u64, found: Vec<u64>) -> Rc<Tenure> {
        let tenure = Rc::new(Tenure {
            ledger: self,
            epoch,
            found,
            writes: RefCell::default(),
            flushes: RefCell::default(),
            durable: Cell::new(0),
            left_behind: OnceCell::new(),
        });
        if !tenure.is_replaced() {
            match self.last.replace(Some(tenure.clone())) {
                Some(previous) => {
                    let _ = previous.left_behind.set(tenure.found.clone());
                    previous.check_left_behind();
                }
                None => assert_eq!(tenure.found, [0; PAGES], "a new volume is empty"),
            }
        }
        tenure
    }
}

impl Tenure {
    fn is_replaced(&self) -> bool {
        self.ledger.newest_epoch() > self.epoch
    }

    /// Records a write, which `request` executes.
    pub(super) async fn record_write(
        &self,
        pages: Range<usize>,
        value: u64,
        request: impl Future<Output = ()>,
    ) {
        let (epoch, index) = (self.epoch, self.writes.borrow().len());
        event!("epoch {epoch}: write {index} sets pages {pages:?} to {value}");
        self.writes.borrow_mut().push(Write {
            pages,
            value,
            is_late: self.is_replaced(),
            completed: None,
        });
        request.await;
        self.writes.borrow_mut()[index].completed = Some(now());
    }

    /// Records that a flush has returned.
    pub(super) fn record_flush(&self, started: Duration) {
        self.flushes.borrow_mut().push(self.writes.borrow().len());
        self.confirm_until(started.saturating_sub(self.ledger.lag));
    }

    /// Records that the writes that had completed by `time` are durable. The acknowledgement may
    /// arrive after the next writer has started.
    pub(super) fn confirm_until(&self, time: Duration) {
        let (epoch, writes) = (self.epoch, self.writes.borrow());
        let durable = writes.partition_point(|write| write.completed.is_some_and(|at| at <= time));
        event!("epoch {epoch}: {durable} writes are durable");
        if writes[..durable].last().is_some_and(|write| write.is_late) {
            let newest = self.ledger.newest_epoch();
            let details = format_args!("epoch {epoch} has flushed after epoch {newest} began");
            fail(ONE_WRITER, details);
        }
        self.durable.set(durable);
        self.check_left_behind();
    }

    /// A writer reads its own writes. After it has been replaced, it may also see its successor's.
    pub(super) fn check_read(&self, pages: Range<usize>, found: &[u64]) {
        let state = self.state_after(self.writes.borrow().len());
        let (epoch, expected) = (self.epoch, &state[pages.clone()]);
        if found != expected && !self.is_replaced() {
            fail(
                "a writer reads its own writes",
                format_args!("epoch {epoch}, pages {pages:?}: {found:?} instead of {expected:?}"),
            );
        }
    }

    fn state_after(&self, count: usize) -> Vec<u64> {
        let mut state = self.found.clone();
        for write in &self.writes.borrow()[..count] {
            state[write.pages.clone()].fill(write.value);
        }
        state
    }

    fn check_left_behind(&self) {
        let Some(found) = self.left_behind.get() else {
            return;
        };
        let (writes, durable) = (self.writes.borrow(), self.durable.get());
        let possible = writes.partition_point(|write| !write.is_late);
        let mut bounds = vec![durable];
        let flushes = self.flushes.borrow();
        bounds.extend(
            flushes
                .iter()
                .filter(|at| (durable..possible).contains(*at)),
        );
        bounds.push(possible);
        // The pages that differ from every state in which only writes of this range are undecided.
        let unexplained = |range: &[usize]| {
            let (state, undecided) = (self.state_after(range[0]), &writes[range[0]..range[1]]);
            let is_explained = |page: usize| {
                let sets =
                    |write: &Write| write.pages.contains(&page) && write.value == found[page];
                state[page] == found[page] || undecided.iter().any(sets)
            };
            let pages = (0..PAGES).filter(|page| !is_explained(*page));
            Vec::from_iter(pages.map(|page| (page, found[page], state[page])))
        };
        let closest = bounds.windows(2).map(unexplained).min_by_key(Vec::len);
        if let Some(pages) = closest.filter(|pages| !pages.is_empty()) {
            fail(
                "a new writer finds the flushed writes, in order, and no late ones",
                format_args!(
                    "epoch {} had {durable} durable and {possible} possible writes; (page, found, expected): {pages:?}",
                    self.epoch
                ),
            );
        }
    }
}
