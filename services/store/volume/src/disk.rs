//! A block device on top of objects: a write-ahead log, and chunks of 256 KiB.
//!
//! | object | content |
//! |---|---|
//! | `data/chunk/N` | one chunk; a missing chunk is all zeros |
//! | `data/log/N` | a [record](crate::patch) with the writes since the previous one |
//! | `data/checkpoint` | the number of the last record that the chunks include |
//!
//! The device is the chunks, overlaid with the records after the checkpoint. Every state of these
//! objects is one that a disk could have after a power cut, so a snapshot of the bucket needs no
//! pause. `docs/internals/volumes.md` explains why.

use crate::Error;
use crate::patch::{CHUNK_BLOCKS, CHUNK_BYTES, Layer, Patch};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use protocol::applications::VOLUME_BLOCK_BYTES as BLOCK_BYTES;
use protocol::volumes::DATA_PREFIX;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, timeout};

const LOG_PREFIX: &str = "data/log/";
const CHECKPOINT_KEY: &str = "data/checkpoint";

/// Pending writes are sent even without a flush once they reach this size or this age. Further
/// writes wait while twice this size is pending.
const BATCH_BYTES: usize = if cfg!(test) { 512 << 10 } else { 4 << 20 };
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// A checkpoint begins when the log reaches this size or this many records. These limits determine
/// the failover time and the service's memory use. Writes wait when the log is [`LOG_FACTOR_MAX`]
/// times as large.
const LOG_BYTES: usize = if cfg!(test) { 1 << 20 } else { 24 << 20 };
pub(crate) const LOG_RECORDS: u64 = if cfg!(test) { 8 } else { 2_048 };
const LOG_FACTOR_MAX: usize = 3;

/// After this time without a write, the service frees its memory. It writes a checkpoint first if
/// the log is larger than [`IDLE_BYTES_MAX`], or if a checkpoint would free chunks.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_BYTES_MAX: usize = 1 << 20;

/// The number of decrypted chunks in memory. The kernel caches the files themselves.
const CACHED_CHUNKS_MAX: usize = 8;

/// The limits on concurrent chunk transfers, and on concurrent calls for records.
const TRANSFERS_MAX: usize = 8;
pub(crate) const CALLS_MAX: usize = 32;

/// A linearizable store of objects. Errors are fatal and are not retried.
pub(crate) trait Objects {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error>;
    async fn put(&self, key: &str, bytes: &[u8]) -> Result<(), Error>;
    async fn delete(&self, key: &str) -> Result<(), Error>;
    /// The keys with this prefix, in order.
    async fn list(&self, prefix: &str) -> Result<Vec<String>, Error>;
}

pub(crate) struct Disk<O> {
    pub(crate) objects: O,
    /// See [`protocol::applications::VolumeSpec::lag_ms`].
    lag: Option<Duration>,
    state: watch::Sender<State>,
    /// One of these is held while a chunk's object is read or written.
    locks: [Mutex<()>; 64],
    cache: RefCell<VecDeque<(u32, Rc<Vec<u8>>)>>,
}

/// Writes that become durable together.
#[derive(Default)]
struct Batch {
    layer: Layer,
    /// The time of its first write.
    since: Option<Instant>,
    /// Whether a flush returned early (because of the write lag) after some of these writes.
    has_flush: bool,
    /// Whether more writes followed that flush. They must not become durable before the earlier
    /// ones, so everything goes into one record.
    is_atomic: bool,
}

#[derive(Default)]
struct State {
    /// The three layers above the chunks, from the newest to the oldest.
    pending: Batch,
    sending: Rc<Batch>,
    logged: Layer,
    /// Write counters: all writes, writes that a flush is waiting for, and durable writes.
    written: u64,
    flushed: u64,
    durable: u64,
    /// The numbers of the records that may exist.
    records: std::ops::Range<u64>,
    log_bytes: usize,
    /// Normally [`LOG_RECORDS`].
    checkpoint_records: u64,
}

impl State {
    /// All changes of a chunk that may not be in its object yet.
    fn patch_of(&self, chunk: u32) -> Patch {
        let (layers, mut patch) = (
            [&self.logged, &self.sending.layer, &self.pending.layer],
            Patch::default(),
        );
        layers
            .iter()
            .filter_map(|layer| layer.patches().get(&chunk))
            .for_each(|newer| patch.merge(newer));
        patch
    }

    fn log_exceeds(&self, factor: usize) -> bool {
        self.log_bytes.max(self.logged.memory_bytes()) >= factor * LOG_BYTES
            || self.records.end - self.records.start >= factor as u64 * self.checkpoint_records
    }
}

impl<O: Objects> Disk<O> {
    /// Reads the log. The caller must already be the only writer.
    pub(crate) async fn open(objects: O, lag: Option<Duration>) -> Result<Self, Error> {
        let damaged = |key: &str| Error::Damaged(key.into());
        let first = match objects.get(CHECKPOINT_KEY).await? {
            Some(bytes) => {
                u64::from_le_bytes(bytes.try_into().map_err(|_| damaged(CHECKPOINT_KEY))?) + 1
            }
            None => 1,
        };
        let keys = objects.list(LOG_PREFIX).await?;
        let number = |key: &String| u64::from_str_radix(key.strip_prefix(LOG_PREFIX)?, 16).ok();
        let numbers = || keys.iter().filter_map(number);
        let end = numbers().map(|last| last + 1).fold(first, u64::max);
        // An interrupted checkpoint leaves older records, which the next checkpoint deletes.
        let mut state = State {
            records: numbers().fold(first, u64::min)..end,
            checkpoint_records: LOG_RECORDS,
            ..State::default()
        };
        let read = async |key: String| Ok::<_, Error>((objects.get(&key).await?, key));
        let mut records = stream::iter(first..end)
            .map(record_key)
            .map(&read)
            .buffered(CALLS_MAX);
        while let Some((record, key)) = records.try_next().await? {
            state.log_bytes += record.as_ref().map_or(0, Vec::len);
            record
                .and_then(|record| state.logged.replay(&record))
                .ok_or_else(|| damaged(&key))?;
        }
        drop(records);
        runtime::heap::trim();
        Ok(Self {
            objects,
            lag,
            state: watch::Sender::new(state),
            locks: std::array::from_fn(|_| Mutex::new(())),
            cache: RefCell::default(),
        })
    }

    /// Sets the number of records at which a checkpoint begins.
    pub(crate) fn set_checkpoint_records(&self, records: u64) {
        self.state
            .send_modify(|state| state.checkpoint_records = records);
    }

    /// Reads `count` blocks starting at block `start`.
    pub(crate) async fn read(&self, start: u64, count: u64) -> Result<Vec<u8>, Error> {
        let mut all = Vec::with_capacity(count as usize * BLOCK_BYTES);
        for (chunk, first, count) in pieces(start, count) {
            // Copy the patch before reading the chunk, because a checkpoint can remove the patch
            // meanwhile.
            let patch = self.state.borrow().patch_of(chunk);
            let offset = all.len();
            if patch.covers(first, count) {
                all.resize(offset + count * BLOCK_BYTES, 0);
            } else {
                let _guard = self.lock(chunk).await;
                let stored = self.load(chunk).await?;
                all.extend_from_slice(
                    stored
                        .split_at(first * BLOCK_BYTES)
                        .1
                        .split_at(count * BLOCK_BYTES)
                        .0,
                );
            }
            patch.apply(first, all.split_at_mut(offset).1);
        }
        Ok(all)
    }

    /// Writes `count` blocks starting at block `start`. Without `bytes`, they become zeros.
    pub(crate) async fn write(&self, start: u64, count: u64, mut bytes: &[u8]) {
        for (chunk, first, count) in pieces(start, count) {
            self.wait_until(|state| state.pending.layer.memory_bytes() < 2 * BATCH_BYTES)
                .await;
            let patch = Patch::new(
                first,
                count,
                bytes.split_off(..count * BLOCK_BYTES).unwrap_or_default(),
            );
            self.state.send_modify(|state| {
                state.pending.layer.merge(chunk, &patch);
                state.pending.since.get_or_insert_with(Instant::now);
                state.pending.is_atomic |= state.pending.has_flush;
                state.written += 1;
            });
        }
    }

    /// Returns when all completed writes are durable, or at once if the write lag allows that.
    pub(crate) async fn flush(&self) {
        let mut may_return = false;
        self.state.send_modify(|state| {
            let oldest = state.sending.since.or(state.pending.since);
            may_return = self
                .lag
                .zip(oldest)
                .is_some_and(|(lag, oldest)| oldest.elapsed() < lag);
            state.pending.has_flush |= may_return && state.pending.since.is_some();
            state.flushed = state.written;
        });
        if !may_return {
            self.drain().await;
        }
    }

    /// Returns when all completed writes are durable.
    pub(crate) async fn drain(&self) {
        let written = self.state.borrow().written;
        self.state.send_modify(|state| state.flushed = written);
        self.wait_until(|state| state.durable >= written).await;
    }

    /// Writes records and checkpoints until the store fails.
    pub(crate) async fn run(&self) -> Result<Infallible, Error> {
        tokio::select! {
            failure = self.send_batches() => failure,
            failure = self.run_checkpoints() => failure,
        }
    }

    async fn send_batches(&self) -> Result<Infallible, Error> {
        loop {
            self.wait_until(|state| state.written > state.durable).await;
            let is_due = |state: &State| {
                state.flushed > state.durable || state.pending.layer.memory_bytes() >= BATCH_BYTES
            };
            let _ = timeout(BATCH_DELAY, self.wait_until(is_due)).await;
            self.wait_until(|state| !state.log_exceeds(LOG_FACTOR_MAX))
                .await;
            self.send_batch().await?;
        }
    }

    async fn send_batch(&self) -> Result<(), Error> {
        self.state
            .send_modify(|state| state.sending = std::mem::take(&mut state.pending).into());
        let (batch, written, number) = {
            let state = self.state.borrow();
            (state.sending.clone(), state.written, state.records.end)
        };
        let patches = batch.layer.patches().iter();
        let (bulk, small): (Vec<_>, Vec<_>) =
            patches.partition(|(_, patch)| patch.is_bulk() && !batch.is_atomic);
        each(&bulk, TRANSFERS_MAX, async |(chunk, patch)| {
            let _guard = self.lock(**chunk).await;
            self.store(**chunk, patch).await?;
            // Done under the lock; otherwise a checkpoint could write these older blocks over the
            // new chunk.
            self.state
                .send_modify(|state| drop(state.logged.remove(**chunk)));
            Ok(())
        })
        .await?;
        let mut record = Vec::new();
        bulk.iter()
            .for_each(|(chunk, _)| Patch::default().encode(**chunk, &mut record));
        small
            .iter()
            .for_each(|(chunk, patch)| patch.encode(**chunk, &mut record));
        self.objects.put(&record_key(number), &record).await?;
        self.state.send_modify(|state| {
            small
                .iter()
                .for_each(|(chunk, patch)| state.logged.merge(**chunk, patch));
            (state.sending, state.durable) = (Rc::default(), written);
            state.records.end += 1;
            state.log_bytes += record.len();
        });
        Ok(())
    }

    async fn run_checkpoints(&self) -> Result<Infallible, Error> {
        loop {
            let written = self.state.borrow().written;
            let is_long = timeout(IDLE_TIMEOUT, self.wait_until(|state| state.log_exceeds(1)))
                .await
                .is_ok();
            let is_idle = !is_long && self.state.borrow().written == written;
            let frees_much = |logged: &Layer| {
                logged.memory_bytes() > IDLE_BYTES_MAX
                    || logged.patches().values().any(Patch::is_hole)
            };
            if is_long || (is_idle && frees_much(&self.state.borrow().logged)) {
                self.checkpoint().await?;
            }
            if is_idle {
                self.cache.take();
                runtime::heap::trim();
            }
        }
    }

    /// Applies the log to the chunks, and deletes it. Writes continue meanwhile.
    async fn checkpoint(&self) -> Result<(), Error> {
        let (records, log_bytes, chunks) = {
            let state = self.state.borrow();
            (
                state.records.clone(),
                state.log_bytes,
                Vec::from_iter(state.logged.patches().keys().copied()),
            )
        };
        each(chunks, TRANSFERS_MAX, async |chunk| {
            let _guard = self.lock(chunk).await;
            let Some(patch) = self.state.borrow().logged.patches().get(&chunk).cloned() else {
                return Ok(());
            };
            self.store(chunk, &patch).await?;
            self.state.send_if_modified(|state| {
                state.logged.patches().get(&chunk) == Some(&patch)
                    && state.logged.remove(chunk).is_some()
            });
            Ok(())
        })
        .await?;
        self.objects
            .put(CHECKPOINT_KEY, &(records.end - 1).to_le_bytes())
            .await?;
        self.state.send_modify(|state| {
            state.records.start = records.end;
            state.log_bytes -= log_bytes;
        });
        each(records, CALLS_MAX, async |number| {
            self.objects.delete(&record_key(number)).await
        })
        .await
    }

    /// The stored content of a chunk. The caller holds its lock.
    async fn load(&self, chunk: u32) -> Result<Rc<Vec<u8>>, Error> {
        if let Some((_, bytes)) = self
            .cache
            .borrow()
            .iter()
            .find(|(cached, _)| *cached == chunk)
        {
            return Ok(bytes.clone());
        }
        let bytes = Rc::new(match self.objects.get(&chunk_key(chunk)).await? {
            None => vec![0; CHUNK_BYTES],
            Some(bytes) if bytes.len() == CHUNK_BYTES => bytes,
            Some(_) => return Err(Error::Damaged(chunk_key(chunk))),
        });
        let mut cache = self.cache.borrow_mut();
        cache.truncate(CACHED_CHUNKS_MAX - 1);
        cache.push_front((chunk, bytes.clone()));
        Ok(bytes)
    }

    /// Applies a patch to the object of a chunk. The caller holds its lock.
    async fn store(&self, chunk: u32, patch: &Patch) -> Result<(), Error> {
        let mut bytes = match patch.covers(0, CHUNK_BLOCKS) {
            true => vec![0; CHUNK_BYTES],
            false => self.load(chunk).await?.to_vec(),
        };
        patch.apply(0, &mut bytes);
        self.cache
            .borrow_mut()
            .retain(|(cached, _)| *cached != chunk);
        match bytes.iter().all(|byte| *byte == 0) {
            true => self.objects.delete(&chunk_key(chunk)).await,
            false => self.objects.put(&chunk_key(chunk), &bytes).await,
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

    async fn wait_until(&self, condition: impl FnMut(&State) -> bool) {
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}

/// Runs `work` for all items, at most `limit` at a time.
pub(crate) async fn each<T>(
    items: impl IntoIterator<Item = T>,
    limit: usize,
    work: impl AsyncFn(T) -> Result<(), Error>,
) -> Result<(), Error> {
    stream::iter(items)
        .map(|item| work(item))
        .buffer_unordered(limit)
        .try_collect()
        .await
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

fn chunk_key(chunk: u32) -> String {
    format!("{DATA_PREFIX}chunk/{chunk:08x}")
}

fn record_key(number: u64) -> String {
    format!("{LOG_PREFIX}{number:016x}")
}

#[cfg(test)]
mod tests;
