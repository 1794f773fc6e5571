//! A block device on top of objects: chunks of 256 KiB, a log, and an [index](crate::index) of the
//! blocks that are newer than their chunk.
//!
//! Every state of the objects is one that a disk could have after a power cut, so a snapshot of the
//! bucket needs no pause. `docs/internals/volumes.md` lists the objects, and explains why.

mod checkpoints;
mod deltas;
mod reads;
mod writes;

use crate::Error;
use crate::index::{Index, Source};
use crate::limits::Limits;
use crate::objects::{CALLS_MAX, INDEX_PREFIX, LOG_PREFIX, Objects, numbered_key};
use crate::patch::CHUNK_BLOCKS;
use crate::window::{BySize, Window};
use checkpoints::Checkpoint;
use futures_util::stream::{self, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::Instant;
use writes::Batch;

/// A checkpoint begins when the log reaches this size, or [`Limits::log_records`]. These limits
/// determine the failover time and the service's memory use.
const LOG_BYTES: usize = if cfg!(test) { 256 << 10 } else { 8 << 20 };

/// The size without an index, where each checkpoint rewrites all changed chunks.
const UNINDEXED_LOG_BYTES: usize = 3 * LOG_BYTES;

/// Only discards create this many overlays, which take little room in the log, but much memory.
const OVERLAYS: usize = 280_000;

/// Writes wait when the log is this many times as long.
const LOG_FACTOR_MAX: usize = 3;

pub(crate) struct Disk<O> {
    pub(crate) objects: O,
    /// See [`protocol::applications::VolumeSpec::lag_ms`].
    lag: Option<Duration>,
    state: watch::Sender<State>,
    /// One of these is held while a chunk is read, or its object is written.
    locks: [Mutex<()>; 64],
    /// The queues of the writers that wait for the window.
    turns: BySize<Mutex<()>>,
}

#[derive(Default)]
struct State {
    /// The newest writes.
    pending: Batch,
    /// The batches that become the next records, from the oldest to the newest.
    sending: VecDeque<Rc<Batch>>,
    window: Window,
    /// The end of the last pause in which writers gather for one flush.
    gather_until: Option<Instant>,
    /// Includes all durable records.
    index: Index,
    checkpoint: Checkpoint,
    /// The records after the checkpoint.
    log: BTreeMap<Source, Vec<u8>>,
    log_bytes: usize,
    limits: Limits,
}

impl State {
    /// The number of the first record that is not durable.
    fn log_end(&self) -> u64 {
        self.checkpoint.last_record + 1 + self.log.len() as u64
    }

    /// Adds the next durable record. `None` if it is malformed.
    fn append(&mut self, mut record: Vec<u8>) -> Option<()> {
        let source = Source(self.log_end());
        self.index.apply(source, &record)?;
        record.shrink_to_fit();
        self.log_bytes += record.len();
        self.log.insert(source, record);
        Some(())
    }

    fn needs_checkpoint(&self) -> bool {
        self.log_exceeds(1) || (self.index.is_complete && self.log_bytes >= LOG_BYTES)
    }

    fn log_exceeds(&self, factor: usize) -> bool {
        self.log_bytes >= factor * UNINDEXED_LOG_BYTES
            || self.index.overlays().len() >= factor * OVERLAYS
            || self.log.len() as u64 >= factor as u64 * self.limits.log_records
    }
}

impl<O: Objects> Disk<O> {
    /// Reads the index and the log. The caller must already be the only writer.
    pub(crate) async fn open(objects: O, lag: Option<Duration>) -> Result<Self, Error> {
        let mut state = State {
            checkpoint: Checkpoint::load(&objects).await?,
            ..State::default()
        };
        let Checkpoint { last_record, pages } = state.checkpoint.clone();
        read_all(&objects, INDEX_PREFIX, pages, |page| {
            state.index.load(&page)
        })
        .await?;
        let mut last = last_record;
        objects
            .list_numbers(LOG_PREFIX, Some(last), |number| last = number)
            .await?;
        read_all(&objects, LOG_PREFIX, last_record + 1..last + 1, |record| {
            state.append(record)
        })
        .await?;
        state.index.add_bases();
        runtime::heap::trim();
        Ok(Self {
            objects,
            lag,
            state: watch::Sender::new(state),
            locks: std::array::from_fn(|_| Mutex::new(())),
            turns: BySize::default(),
        })
    }

    pub(crate) fn set_limits(&self, limits: Limits) {
        self.update(|state| state.limits = limits);
    }

    /// Writes records and checkpoints until the store fails.
    pub(crate) async fn run(&self) -> Result<!, Error> {
        tokio::select! {
            biased;
            never = self.close_due_batches() => Ok(never),
            failure = self.send_batches() => failure,
            failure = checkpoints::run(self) => failure,
        }
    }

    async fn lock(&self, chunk: u32) -> MutexGuard<'_, ()> {
        let [first, ..] = &self.locks;
        self.locks
            .get(chunk as usize % self.locks.len())
            .unwrap_or(first)
            .lock()
            .await
    }

    fn update<T: Default>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut result = T::default();
        self.state.send_modify(|state| result = change(state));
        result
    }

    async fn wait_until(&self, condition: impl FnMut(&State) -> bool) {
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}

/// Passes these objects to `parse` in order. Each must exist and be valid.
async fn read_all(
    objects: &impl Objects,
    prefix: &str,
    numbers: Range<u64>,
    mut parse: impl FnMut(Vec<u8>) -> Option<()>,
) -> Result<(), Error> {
    let read = async |key: String| (objects.get(&key).await, key);
    let keys = stream::iter(numbers).map(|number| numbered_key(prefix, number));
    let mut results = keys.map(&read).buffered(CALLS_MAX);
    while let Some((result, key)) = results.next().await {
        result?.and_then(&mut parse).ok_or(Error::Damaged(key))?;
    }
    Ok(())
}

/// Splits a range of blocks at chunk boundaries: chunk, first block in it, number of blocks.
fn pieces(mut start: u64, count: u64) -> impl Iterator<Item = (u32, usize, usize)> {
    let (end, size) = (start + count, CHUNK_BLOCKS as u64);
    std::iter::from_fn(move || {
        let (chunk, first) = (start / size, start % size);
        let count = (size - first).min(end - start);
        start += count;
        (count > 0).then_some((chunk as u32, first as usize, count as usize))
    })
}

#[cfg(test)]
mod tests;
