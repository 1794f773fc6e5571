//! The thread for the merges of tables that the database does not make on its own.
//!
//! The database makes one merge for each memtable that it writes. That is too little in two cases:
//! - A large state with keys in random order needs about one merge for each of its levels.
//! - On a full disk only removals are written, which are small. Without a merge of all tables, the
//!   removed rows would stay on the disk forever.

use super::tables::{Tables, Turn};
use crate::Error;
use fjall::{AbstractTree, Keyspace};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// This thread helps when this many files of memtables are not merged. An earlier start would
/// rewrite each row more often.
pub(super) const FILES_LAGGING: usize = 8;
/// Writes wait while this many are not merged.
pub(super) const FILES_WAITING_MAX: usize = 30;
/// How long the write of the memtables to files may take. After that the merge starts without them.
const WRITE_OUT_MAX: Duration = Duration::from_secs(30);
/// The first merge detects which files of long values are unused. The second one removes them.
const MERGES: usize = 2;
/// The key of a row without meaning, after the rows of all shards.
const MARK: [u8; 5] = [u8::MAX; 5];
/// The interval of the checks whether files are written or merged.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The channel to the thread. The thread ends when all clones are dropped.
#[derive(Clone)]
pub(super) struct Merger {
    requests: Sender<Request>,
    flags: Arc<Flags>,
}

#[derive(Default)]
struct Flags {
    /// A [`Request::MergeAll`] is queued.
    merging: AtomicBool,
    /// A [`Request::MergeNext`] is queued or in progress.
    helping: AtomicBool,
    /// A [`Request::MergeNext`] has failed.
    failed: AtomicBool,
}

enum Request {
    MergeAll,
    /// Make the merge that is most urgent. Contains [`Tables::unread_before`].
    MergeNext(u64),
    /// Write the memtables to files, and notify the sender of the request when that is done.
    WriteOut(oneshot::Sender<()>),
}

impl Merger {
    pub(super) fn start(state: Keyspace, turn: Turn) -> Result<Self, std::io::Error> {
        let (requests, requested) = channel();
        let flags = Arc::new(Flags::default());
        let shared = flags.clone();
        std::thread::Builder::new()
            .name("merger".into())
            .spawn(move || run(&state, &turn, &requested, &shared))?;
        Ok(Self { requests, flags })
    }

    /// Requests a merge of all tables, without waiting for it.
    pub(super) fn request(&self) {
        if !self.flags.merging.swap(true, Ordering::Relaxed) {
            // An error means that the process is ending.
            let _ = self.requests.send(Request::MergeAll);
        }
    }

    /// For the writing thread, after each batch: requests a merge if the database lags, and waits
    /// while it lags too much.
    pub(super) fn keep_up(&self, tables: &Tables) -> Result<(), Error> {
        loop {
            if self.flags.failed.load(Ordering::Relaxed) {
                return Err(fjall::Error::Poisoned.into());
            }
            let files = tables.state.tree.l0_run_count();
            if files >= FILES_LAGGING && !self.flags.helping.swap(true, Ordering::Relaxed) {
                // An error means that the process is ending.
                let _ = self
                    .requests
                    .send(Request::MergeNext(tables.unread_before()));
            }
            if files < FILES_WAITING_MAX {
                return Ok(());
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Waits until all rows are in table files. Errors if the database has failed.
    pub(super) async fn write_out(&self) -> Result<(), oneshot::error::RecvError> {
        let (written, told) = oneshot::channel();
        // If the thread has ended, the receiver below returns the error.
        let _ = self.requests.send(Request::WriteOut(written));
        told.await
    }
}

fn run(state: &Keyspace, turn: &Turn, requested: &Receiver<Request>, flags: &Flags) {
    while let Ok(request) = requested.recv() {
        match request {
            Request::MergeAll => {
                flags.merging.store(false, Ordering::Relaxed);
                report(merge(state, turn), state);
            }
            Request::MergeNext(unread_before) => {
                let strategy = state.config.compaction_strategy.clone();
                if let Err(error) = state.tree.compact(strategy, unread_before) {
                    runtime::error!("merging tables: {error}");
                    flags.failed.store(true, Ordering::Relaxed);
                }
                flags.helping.store(false, Ordering::Relaxed);
            }
            Request::WriteOut(written) => match write_out(state, turn, None) {
                // An error means that the caller no longer waits.
                Ok(()) => drop(written.send(())),
                Err(error) => runtime::error!("writing tables: {error}"),
            },
        }
    }
}

fn report(merged: Result<u64, fjall::Error>, state: &Keyspace) {
    match merged {
        Ok(before) => {
            let (before, after) = (before >> 20, state.disk_space() >> 20);
            runtime::info!("merged {before} MiB of tables into {after} MiB");
        }
        // The next batch shows whether the database still works.
        Err(error) => runtime::error!("merging tables: {error}"),
    }
}

// fjall's documentation hides some of these calls, but fjall's own worker uses them.
fn merge(state: &Keyspace, turn: &Turn) -> Result<u64, fjall::Error> {
    let before = state.disk_space();
    for _ in 0..MERGES {
        write_out(state, turn, Some(WRITE_OUT_MAX))?;
        state.major_compact()?;
    }
    // A later write removes the files of versions that are no longer read.
    write_out(state, turn, Some(WRITE_OUT_MAX))?;
    Ok(before)
}

/// Writes the memtable to a file. Tombstones are rows, too.
fn write_out(state: &Keyspace, turn: &Turn, max: Option<Duration>) -> Result<(), fjall::Error> {
    {
        let _turn = turn.hold();
        // This write ensures that the memtable is not empty, and that its sequence number is higher
        // than those of all earlier reads and merges.
        state.insert(MARK, [])?;
        state.rotate_memtable()?;
    }
    let begun = Instant::now();
    let mut looks = 0_u32;
    while state.sealed_memtable_count() > 0 && max.is_none_or(|max| begun.elapsed() < max) {
        std::thread::sleep(LOOK_EVERY);
        looks += 1;
        if looks.is_multiple_of(100) {
            // Returns an error if the worker that writes the memtables has failed.
            let _turn = turn.hold();
            state.insert(MARK, [])?;
        }
    }
    Ok(())
}
