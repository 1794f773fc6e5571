//! Reads that may scan many rows. They run on a separate thread, so they do not block the serving
//! thread, and they see the rows of a shard at one point in time.
//!
//! The database cannot be interrupted while it skips tombstones, and a page of a thousand entries
//! takes time, too. So everything except lookups of single rows runs here: listings, searches, and
//! commands that read many rows. A read sees the rows as of its start, which include every
//! acknowledged write.

use super::disk::Disk;
use super::gaps::{self, EmptyRange, Ranges, UnwrittenRows};
use super::overlay::Overlay;
use super::queue::Write;
use super::rules;
use super::shard::Shard;
use crate::Error;
use fjall::{Keyspace, Readable, Slice};
use metadata_state::{Command, Outcome, Rows};
use std::cell::RefCell;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of concurrent reads. More would only compete for CPU time.
const READS_MAX: usize = 3;
/// The maximum number of concurrent commands. Commands do not queue behind reads, because a command
/// blocks all writes to its shard.
const COMMANDS_MAX: usize = 2;
/// The maximum number of unwritten rows that are copied for a read. If there are more, the read
/// waits until they are in the database.
const UNWRITTEN_ROWS_MAX: usize = 1_024;

/// The permits to use other threads.
pub(super) struct Permits {
    reads: Arc<Semaphore>,
    commands: Arc<Semaphore>,
}

impl Default for Permits {
    fn default() -> Self {
        Self {
            reads: Arc::new(Semaphore::new(READS_MAX)),
            commands: Arc::new(Semaphore::new(COMMANDS_MAX)),
        }
    }
}

/// A point-in-time view of a shard's rows.
pub struct FrozenRows {
    snapshot: fjall::Snapshot,
    state: Keyspace,
    /// The prefix of each key: shard and generation.
    prefix: [u8; 4],
    unwritten: UnwrittenRows,
    gaps: Arc<Ranges>,
    empty_ranges: RefCell<Vec<EmptyRange>>,
    /// See [`Shard::patched_rows`].
    patched: Option<Overlay>,
}

impl FrozenRows {
    fn full_key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }
}

impl Rows for FrozenRows {
    type Value = Slice;

    fn get(&self, key: &[u8]) -> Result<Option<Slice>, metadata_state::Error> {
        if let Some(rows) = &self.patched {
            return rows.get(key);
        }
        let key = self.full_key(key);
        if let Some((_, value)) = self.unwritten.get(&*key) {
            return Ok(value.clone());
        }
        Ok(self.snapshot.get(&self.state, key).map_err(Error::from)?)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), metadata_state::Error> {
        if let Some(rows) = &self.patched {
            return rows.scan(from, to, visit);
        }
        let stored = |from: &[u8], to: &[u8]| {
            let rows = self.snapshot.range::<&[u8], _>(&self.state, from..to);
            rows.map(fjall::Guard::into_inner)
        };
        let (from, to) = (self.full_key(from), self.full_key(to));
        let mut visit = |key: &[u8], value: &[u8]| {
            visit(key.get(self.prefix.len()..).unwrap_or_default(), value).is_continue()
        };
        let empty_ranges = gaps::scan(
            &self.unwritten,
            &self.gaps,
            stored,
            (&from, &to),
            &mut visit,
        )?;
        self.empty_ranges.borrow_mut().extend(empty_ranges);
        Ok(())
    }
}

/// Counts a read as running while its caller waits for it.
struct ReadGuard(Rc<Disk>);

impl ReadGuard {
    fn begin(disk: &Rc<Disk>) -> Self {
        disk.gaps.borrow_mut().begin_read();
        Self(disk.clone())
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        self.0.gaps.borrow_mut().end_read();
    }
}

impl Shard {
    /// Runs `read` on another thread, over the rows as of now.
    pub async fn spawn_read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&FrozenRows) -> Result<T, metadata_state::Error> + Send + 'static,
    ) -> Result<T, Error> {
        let prefix = self.state_prefix();
        let result = self.spawn_read_with(&self.disk.permits.reads, read).await;
        // Garbage collection would conclude from the missing rows that blocks are unreferenced.
        if self.is_discarded.get() && self.state_prefix() != prefix {
            return Err(Error::NotLeader { leader: None });
        }
        result
    }

    /// Like [`Self::spawn_read`], for scans of ranges that never hold more than a few rows. Their
    /// time is spent on seeks, not on tombstones, so it does not count towards a merge.
    pub async fn spawn_lookups<T: Send + 'static>(
        &self,
        read: impl FnOnce(&FrozenRows) -> Result<T, metadata_state::Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.spawn_read(move |rows| {
            let result = read(rows);
            rows.empty_ranges.borrow_mut().clear();
            result
        })
        .await
    }

    async fn spawn_read_with<T: Send + 'static>(
        &self,
        permits: &Arc<Semaphore>,
        read: impl FnOnce(&FrozenRows) -> Result<T, metadata_state::Error> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = acquire(permits).await?;
        let (mut frozen, job) = self.disk.freeze(self.state_prefix()).await?;
        frozen.patched = self.patched_rows()?;
        let guard = ReadGuard::begin(&self.disk);
        let task = run_blocking(permit, move || {
            let result = read(&frozen);
            (result, frozen.empty_ranges.take())
        });
        let (result, empty_ranges) = task.await?;
        self.disk.gaps.borrow_mut().learn(empty_ranges, job);
        drop(guard);
        result.map_err(|error| self.disk.check_damage(error.into()))
    }

    /// Applies a command on another thread. Returns its outcome and its writes. Nothing else may be
    /// applied meanwhile.
    pub(super) async fn spawn_apply(
        &self,
        command: Arc<Command>,
    ) -> Result<(Outcome, Vec<Write>), Error> {
        self.spawn_read_with(&self.disk.permits.commands, move |rows| {
            rules::apply(rows, rows.prefix, &command)
        })
        .await
    }
}

/// Runs long work on another thread, so that it does not block this one.
async fn run_blocking<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let task = crate::simulation::spawn_blocking(move || {
        let result = work();
        drop(permit);
        result
    });
    task.await.map_err(|_| shutting_down())
}

fn shutting_down() -> Error {
    Error::Raft("the service is shutting down".into())
}

async fn acquire(permits: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Error> {
    let permit = permits.clone().acquire_owned().await;
    permit.map_err(|_| shutting_down())
}

impl Disk {
    /// Runs `read` over the database on another thread.
    pub(super) async fn spawn_read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Keyspace) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (permit, state) = (acquire(&self.permits.reads).await?, self.state().clone());
        let read = run_blocking(permit, move || read(&state)).await?;
        read.map_err(|error| self.check_damage(error))
    }

    /// Returns the current rows with this prefix, and the number of the last job that they include.
    async fn freeze(self: &Rc<Self>, prefix: [u8; 4]) -> Result<(FrozenRows, u64), Error> {
        let mut unwritten = self.unwritten_rows(&prefix, UNWRITTEN_ROWS_MAX);
        if unwritten.is_none() {
            self.write_and_wait(Vec::new()).await?;
            unwritten = self.unwritten_rows(&prefix, usize::MAX);
        }
        let frozen = FrozenRows {
            // Taken after copying the unwritten rows, or a row could be missing from both.
            snapshot: self.snapshot_now()?,
            state: self.state().clone(),
            prefix,
            unwritten: unwritten.unwrap_or_default(),
            gaps: self.gaps.borrow().ranges(),
            empty_ranges: RefCell::default(),
            patched: None,
        };
        Ok((frozen, self.last_job()))
    }
}
