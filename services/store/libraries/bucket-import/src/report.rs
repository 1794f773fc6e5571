//! What an import has done so far, and the limits that all its buckets share.

use serde::Serialize;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

/// The maximum number of problems that a report lists. Further problems are only counted.
const PROBLEMS_MAX: usize = 1_000;
/// The maximum number of buckets or keys that a note names.
const SUBJECTS_MAX: usize = 10_000;

/// The result of a command, or its progress.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// The number of buckets that the command handles.
    pub buckets: u64,
    /// The number of buckets handled so far.
    pub buckets_done: u64,
    /// The number of buckets whose import this command has ended.
    pub finished: u64,
    /// The number of buckets skipped because their import had already finished.
    pub skipped: u64,
    /// The number of keys listed.
    pub listed: u64,
    /// The number of versions and delete markers copied.
    pub copied: u64,
    /// The total size of the copied versions.
    pub copied_bytes: u64,
    /// The number of bytes read from the old store, for copies and comparisons.
    pub read_bytes: u64,
    /// The number of versions removed because the old store no longer has them.
    pub removed: u64,
    /// The number of the old store's keys that clients have written or deleted here.
    pub kept: u64,
    /// The number of versions and delete markers that were compared and matched.
    pub compared: u64,
    /// Notes for the operator, each with the buckets or keys that it applies to.
    pub notes: BTreeMap<String, BTreeSet<String>>,
    /// What the old store may serve although this one does not, in the form of `notes`.
    pub warnings: BTreeMap<String, BTreeSet<String>>,
    /// What could not be carried over, and what differs.
    pub problems: Vec<String>,
    /// The number of problems, including those that did not fit in `problems`.
    pub problem_count: u64,
}

/// The state that concurrent tasks share.
pub struct Progress {
    pub(crate) report: RefCell<Report>,
    pub(crate) parallel: usize,
    transfers: Semaphore,
    bytes_per_s: Option<NonZeroU64>,
    /// The time at which the rate limit allows the next read.
    next_read_at: Cell<Instant>,
}

impl Progress {
    /// Allows `parallel` transfers at a time, which together read at most `bytes_per_s`.
    pub fn new(parallel: usize, bytes_per_s: Option<NonZeroU64>) -> Self {
        Self {
            report: RefCell::default(),
            parallel,
            transfers: Semaphore::new(parallel),
            bytes_per_s,
            next_read_at: Cell::new(Instant::now()),
        }
    }

    pub(crate) fn count(&self, update: impl FnOnce(&mut Report)) {
        update(&mut self.report.borrow_mut());
    }

    /// `subject` is a bucket, or `BUCKET/KEY`.
    pub(crate) fn note(&self, subject: &str, text: impl Into<String>) {
        self.count(|report| add_subject(report.notes.entry(text.into()).or_default(), subject));
    }

    /// As [`Self::note`], for [`Report::warnings`].
    pub(crate) fn warn(&self, subject: &str, text: impl Into<String>) {
        self.count(|report| add_subject(report.warnings.entry(text.into()).or_default(), subject));
    }

    pub(crate) fn problem(&self, bucket: &str, text: impl Display) {
        self.count(|report| {
            report.problem_count += 1;
            if report.problems.len() < PROBLEMS_MAX {
                let line = format!("{bucket}: {text}");
                report.problems.push(line.replace(char::is_control, " "));
            }
        });
    }

    /// Waits until another transfer may begin.
    pub(crate) async fn transfer(&self) -> Option<SemaphorePermit<'_>> {
        self.transfers.acquire().await.ok()
    }

    /// Counts bytes from the old store, and waits as long as the rate limit requires.
    pub(crate) async fn received(&self, bytes: usize) {
        self.count(|report| report.read_bytes += bytes as u64);
        if let Some(rate) = self.bytes_per_s {
            let cost = Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
            let until = self.next_read_at.get().max(Instant::now()) + cost;
            self.next_read_at.set(until);
            sleep_until(until).await;
        }
    }
}

fn add_subject(subjects: &mut BTreeSet<String>, subject: &str) {
    if subjects.len() < SUBJECTS_MAX {
        subjects.insert(subject.into());
    }
}
