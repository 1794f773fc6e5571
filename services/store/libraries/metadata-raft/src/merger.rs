//! The thread that flushes memtables, and runs the table merges (compactions) that the database
//! does not run itself.
//!
//! The database runs one merge per flushed memtable. That is not enough in two cases:
//! - A large state with keys in random order needs about one merge for each of its levels.
//! - On a full disk only removals are written, and they are too small to fill a memtable. Without a
//!   merge of all tables, the removed rows would stay on the disk forever.

use super::queue::Write;
use super::tables::Tables;
use crate::Error;
use fjall::{AbstractTree, Keyspace};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tokio::sync::oneshot;

/// The merger thread starts merging when this many flushed memtables are unmerged. Starting earlier
/// would rewrite each row more often.
pub(super) const MERGE_THRESHOLD_FILES: usize = 8;
/// Writes stall while this many flushed memtables are unmerged.
pub(super) const UNMERGED_FILES_MAX: usize = 30;
/// The first merge detects which blob files are unused. The second one removes them.
const MERGE_PASSES: usize = 2;
/// The key of a dummy row, which sorts after all shard rows.
const DUMMY_KEY: [u8; 5] = [u8::MAX; 5];
/// How often to check whether a merge has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The channel to the thread. The thread exits when all clones are dropped.
#[derive(Clone)]
pub(super) struct Merger {
    executor: Executor,
    flags: Arc<Flags>,
}

#[derive(Clone)]
enum Executor {
    Thread(Sender<Request>),
    /// In a simulation, the caller executes each request.
    Caller(Arc<Tables>),
}

#[derive(Default)]
struct Flags {
    /// A [`Request::MergeAll`] is queued.
    is_merge_all_queued: AtomicBool,
    /// A [`Request::MergeNext`] is queued or in progress.
    is_merge_next_queued: AtomicBool,
    /// A [`Request::StartFlush`] is queued or in progress.
    is_flush_queued: AtomicBool,
    /// A flush or a [`Request::MergeNext`] has failed.
    failed: AtomicBool,
}

enum Request {
    MergeAll,
    /// Run the most urgent merge.
    MergeNext,
    /// Write the memtable to files.
    StartFlush,
    /// Write the memtables to files, and notify the sender of the request when that is done.
    Flush(oneshot::Sender<()>),
}

impl Merger {
    pub(super) fn start(tables: &Arc<Tables>) -> Result<Self, std::io::Error> {
        let flags = Arc::new(Flags::default());
        if crate::simulation::active().is_some() {
            let executor = Executor::Caller(tables.clone());
            return Ok(Self { executor, flags });
        }
        let (requests, receiver) = channel();
        // An idle thread must not keep the database open.
        let (weak_tables, shared) = (Arc::downgrade(tables), flags.clone());
        let run = move || {
            while let Ok(request) = receiver.recv()
                && let Some(tables) = weak_tables.upgrade()
            {
                execute(&tables, request, &shared);
            }
        };
        std::thread::Builder::new()
            .name("merger".into())
            .spawn(run)?;
        let executor = Executor::Thread(requests);
        Ok(Self { executor, flags })
    }

    fn send(&self, request: Request) {
        match &self.executor {
            // An error means that the process is exiting.
            Executor::Thread(requests) => drop(requests.send(request)),
            Executor::Caller(tables) => execute(tables, request, &self.flags),
        }
    }

    /// Requests a merge of all tables, without waiting for it.
    pub(super) fn request(&self) {
        if !self.flags.is_merge_all_queued.swap(true, Ordering::Relaxed) {
            self.send(Request::MergeAll);
        }
    }

    /// Requests a flush of the memtable, without waiting for it.
    pub(super) fn start_flush(&self) {
        if !self.flags.is_flush_queued.swap(true, Ordering::Relaxed) {
            self.send(Request::StartFlush);
        }
    }

    /// Called by the writer thread after each batch. Requests a flush or a merge if one is due, and
    /// blocks while the database is too far behind on merges.
    pub(super) fn throttle(&self, tables: &Tables) -> Result<(), Error> {
        if tables.needs_flush() {
            self.start_flush();
        }
        loop {
            if self.flags.failed.load(Ordering::Relaxed) {
                return Err(fjall::Error::Poisoned.into());
            }
            let files = tables.state.tree.l0_run_count();
            if files >= MERGE_THRESHOLD_FILES
                && !self
                    .flags
                    .is_merge_next_queued
                    .swap(true, Ordering::Relaxed)
            {
                self.send(Request::MergeNext);
            }
            if files < UNMERGED_FILES_MAX {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until all rows are in table files. Errors if the database has failed.
    pub(super) async fn flush(&self) -> Result<(), oneshot::error::RecvError> {
        let (sender, receiver) = oneshot::channel();
        // If the thread has exited, the receiver below returns the error.
        self.send(Request::Flush(sender));
        receiver.await
    }
}

fn execute(tables: &Tables, request: Request, flags: &Flags) {
    let state = &tables.state;
    let fail = |action: &str, error: &dyn std::fmt::Display| {
        runtime::error!("cannot {action} the tables of metadata/db: {error}");
        flags.failed.store(true, Ordering::Relaxed);
    };
    match request {
        Request::MergeAll => {
            flags.is_merge_all_queued.store(false, Ordering::Relaxed);
            report(merge(tables), state);
        }
        Request::MergeNext => {
            let strategy = state.config.compaction_strategy.clone();
            if let Err(error) = state.tree.compact(strategy, tables.gc_watermark()) {
                fail("merge", &error);
            }
            flags.is_merge_next_queued.store(false, Ordering::Relaxed);
        }
        Request::StartFlush => {
            if let Err(error) = tables.flush_state() {
                fail("flush", &error);
            }
            flags.is_flush_queued.store(false, Ordering::Relaxed);
        }
        Request::Flush(sender) => match flush(tables) {
            // An error means that the caller has stopped waiting.
            Ok(()) => drop(sender.send(())),
            Err(error) => fail("flush", &error),
        },
    }
}

fn report(merged: Result<u64, Error>, state: &Keyspace) {
    match merged {
        Ok(before) => {
            let (before, after) = (before >> 20, state.disk_space() >> 20);
            runtime::info!("merged {before} MiB of tables into {after} MiB");
        }
        // The next batch shows whether the database still works.
        Err(error) => runtime::error!("cannot merge the tables of metadata/db: {error}"),
    }
}

// Some of these fjall calls are undocumented, but fjall's own worker uses them.
fn merge(tables: &Tables) -> Result<u64, Error> {
    let before = tables.state.disk_space();
    for _ in 0..MERGE_PASSES {
        flush(tables)?;
        tables.merge_all()?;
    }
    // A later write removes the files of versions that are no longer read.
    flush(tables)?;
    Ok(before)
}

/// Writes the memtable to a file. This includes its tombstones.
fn flush(tables: &Tables) -> Result<(), Error> {
    // This write ensures that the memtable is not empty, and that its sequence number is higher
    // than those of all earlier reads and merges.
    tables.store(vec![Write {
        key: DUMMY_KEY.into(),
        value: Some([].into()),
    }])?;
    Ok(tables.flush_state()?)
}
