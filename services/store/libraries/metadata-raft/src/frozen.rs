//! Reads that may pass over many rows. They run on another thread than the serving one, which
//! continues meanwhile, and see the rows of a shard at one moment.
//!
//! The database cannot be interrupted while it passes over tombstones, and a page of a thousand
//! entries takes time, too. So everything except lookups of single rows runs here: listings,
//! searches, and commands that read many rows. A read sees the rows as of its start, which include
//! the effect of everything that was answered before.

use super::disk::Disk;
use super::gaps::{self, Newer, Ranges, Stretch};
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

/// The limit of concurrent reads. More would only compete for CPU time.
const READS_MAX: usize = 3;
/// The limit of concurrent commands. They do not wait for reads, because the writes of their shards
/// wait for them.
const COMMANDS_MAX: usize = 2;
/// The limit of unwritten rows that are copied for a read. If there are more, the read waits until
/// they are in the database.
const NEWER_MAX: usize = 1_024;

/// The permits to use other threads.
pub(super) struct Turns {
    reads: Arc<Semaphore>,
    commands: Arc<Semaphore>,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            reads: Arc::new(Semaphore::new(READS_MAX)),
            commands: Arc::new(Semaphore::new(COMMANDS_MAX)),
        }
    }
}

/// A shard's rows at one moment.
pub struct Frozen {
    snapshot: fjall::Snapshot,
    state: Keyspace,
    /// The prefix of each key: shard and generation.
    prefix: [u8; 4],
    newer: Newer,
    gaps: Arc<Ranges>,
    found: RefCell<Vec<Stretch>>,
}

impl Frozen {
    fn whole(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }
}

impl Rows for Frozen {
    type Value = Slice;

    fn get(&self, key: &[u8]) -> Result<Option<Slice>, metadata_state::Error> {
        let key = self.whole(key);
        if let Some((_, value)) = self.newer.get(&*key) {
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
        let stored = |from: &[u8], to: &[u8]| {
            let rows = self.snapshot.range::<&[u8], _>(&self.state, from..to);
            rows.map(fjall::Guard::into_inner)
        };
        let (from, to) = (self.whole(from), self.whole(to));
        let mut visit = |key: &[u8], value: &[u8]| {
            visit(key.get(self.prefix.len()..).unwrap_or_default(), value).is_continue()
        };
        let found = gaps::scan(&self.newer, &self.gaps, stored, (&from, &to), &mut visit)?;
        self.found.borrow_mut().extend(found);
        Ok(())
    }
}

/// Counts a read as running while its caller waits for it.
struct Reading(Rc<Disk>);

impl Reading {
    fn begin(disk: &Rc<Disk>) -> Self {
        disk.gaps.borrow_mut().begin();
        Self(disk.clone())
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.gaps.borrow_mut().end();
    }
}

impl Shard {
    /// Runs `read` on another thread, over the rows as of now.
    pub async fn beside<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Frozen) -> Result<T, metadata_state::Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.beside_in(&self.disk.turns.reads, read).await
    }

    async fn beside_in<T: Send + 'static>(
        &self,
        turns: &Arc<Semaphore>,
        read: impl FnOnce(&Frozen) -> Result<T, metadata_state::Error> + Send + 'static,
    ) -> Result<T, Error> {
        let turn = take(turns).await?;
        let (frozen, job) = self.disk.frozen(self.state_prefix()).await?;
        let reading = Reading::begin(&self.disk);
        let done = on_another_thread(turn, move || {
            let answer = read(&frozen);
            (answer, frozen.found.take())
        });
        let (answer, found) = done.await?;
        self.disk.gaps.borrow_mut().learn(found, job);
        drop(reading);
        answer.map_err(|error| self.disk.met(error.into()))
    }

    /// Applies a command on another thread. Returns its outcome and its writes. Nothing else may be
    /// applied meanwhile.
    pub(super) async fn apply_beside(
        &self,
        command: Arc<Command>,
    ) -> Result<(Outcome, Vec<Write>), Error> {
        self.beside_in(&self.disk.turns.commands, move |rows| {
            rules::apply(rows, rows.prefix, &command)
        })
        .await
    }
}

/// Runs long work on another thread, so that it does not block this one.
async fn on_another_thread<T: Send + 'static>(
    turn: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let done = tokio::task::spawn_blocking(move || {
        let done = work();
        drop(turn);
        done
    });
    done.await.map_err(|_| ending())
}

fn ending() -> Error {
    Error::Raft("the service is ending".into())
}

async fn take(turns: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Error> {
    let turn = turns.clone().acquire_owned().await;
    turn.map_err(|_| ending())
}

impl Disk {
    /// Runs `read` over the database on another thread.
    pub(super) async fn read_beside<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Keyspace) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (turn, state) = (take(&self.turns.reads).await?, self.state().clone());
        let read = on_another_thread(turn, move || read(&state)).await?;
        read.map_err(|error| self.met(error))
    }

    /// Returns the current rows with this prefix, and the number of the last job that they include.
    async fn frozen(self: &Rc<Self>, prefix: [u8; 4]) -> Result<(Frozen, u64), Error> {
        let mut newer = self.newer(&prefix, NEWER_MAX);
        if newer.is_none() {
            self.written(Vec::new()).await?;
            newer = self.newer(&prefix, usize::MAX);
        }
        let frozen = Frozen {
            // Taken after the copy of the unwritten rows. Otherwise a row could be missing in both.
            snapshot: self.snapshot_now()?,
            state: self.state().clone(),
            prefix,
            newer: newer.unwrap_or_default(),
            gaps: self.gaps.borrow().ranges(),
            found: RefCell::default(),
        };
        Ok((frozen, self.last_job()))
    }
}
