//! Collects writes into batches, and stores each batch as a record. Several batches are uploaded at
//! a time, but they become visible in order, so the log has no gap.

use super::{Disk, LOG_FACTOR_MAX, State, pieces};
use crate::Error;
use crate::index::Source;
use crate::objects::{CALLS_MAX, Objects, chunk_key, each};
use crate::patch::{CHUNK_BYTES, Deltas, Patch};
use crate::window::{self, BySize};
use futures_util::future::{try_join, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::applications::VOLUME_BLOCK_BYTES as BLOCK_BYTES;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Pending writes are sent at this age, even without a flush.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// The limit on the memory of unsent batches. Deltas take much less room in the window.
const SENDING_BYTES_MAX: usize = 16 << 20;

/// The kernel passes on no write during a flush, so the first thread that flushes again would make
/// all others wait twice. After a slow flush of several writes, new ones therefore wait briefly,
/// and complete together.
const GATHER_TIME: Duration = Duration::from_millis(1);
const GATHER_WRITES_MIN: usize = 3;
const SLOW_FLUSH: Duration = Duration::from_millis(10);

/// The kernel wakes the writers that wait for a free request in turn. If several requests complete
/// at once, the first writer can take them all. So those of a long queue complete one by one.
const LONG_QUEUE: Duration = Duration::from_millis(300);
const COMPLETION_GAP: Duration = Duration::from_millis(8);

/// Writes that become durable together.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) patches: BTreeMap<u32, Patch>,
    writes: usize,
    /// Its share of the window.
    pub(super) bytes: BySize<usize>,
    /// The chunks against which it has deltas.
    pub(super) bases: RefCell<BTreeSet<u32>>,
    /// The time of its first write.
    since: Option<Instant>,
    /// The chunk of its last write. That chunk may always be filled, because a whole chunk is
    /// stored directly.
    last_chunk: Option<u32>,
    /// Whether a flush returned early (because of the write lag) after some of these writes.
    has_flush: bool,
    /// Whether more writes followed that flush. They must not become durable before the earlier
    /// ones, so everything goes into one record.
    is_atomic: bool,
}

impl State {
    /// Adds one part of a write of this many `blocks`.
    fn add(&mut self, chunk: u32, patch: &Patch, blocks: u64) {
        let batch = &mut self.pending;
        let before = batch.patches.get(&chunk).map_or(0, Patch::memory_bytes);
        let merged = batch.patches.entry(chunk).or_default();
        merged.merge(patch);
        for bytes in [&mut batch.bytes, &mut self.window.unsent] {
            bytes.add(blocks, merged.memory_bytes().saturating_sub(before));
        }
        batch.since.get_or_insert_with(Instant::now);
        batch.last_chunk = Some(chunk);
        batch.writes += 1;
        batch.is_atomic |= batch.has_flush;
    }

    fn is_holding_too_much(&self) -> bool {
        self.sending
            .iter()
            .map(|one| one.bytes.total())
            .sum::<usize>()
            >= SENDING_BYTES_MAX
    }

    /// Begins to send the pending writes.
    fn close_batch(&mut self) {
        if self.pending.since.is_some() {
            self.sending
                .push_back(std::mem::take(&mut self.pending).into());
        }
    }

    /// The batch that becomes this record.
    fn batch(&self, record: u64) -> Option<Rc<Batch>> {
        self.sending
            .get((record - self.log_end()) as usize)
            .cloned()
    }
}

impl<O: Objects> Disk<O> {
    /// Writes `blocks` blocks starting at block `start`. Without `bytes`, they become zeros.
    pub(crate) async fn write(&self, start: u64, blocks: u64, mut bytes: &[u8]) {
        let gather_until = self.state.borrow().gather_until;
        if let Some(until) = gather_until.filter(|until| *until > Instant::now()) {
            sleep_until(until).await;
        }
        // Before the turn, which the checkpoint needs to shorten the log.
        self.wait_until(|state| !state.log_exceeds(LOG_FACTOR_MAX))
            .await;
        let (begin, _turn) = (Instant::now(), self.turns.of(blocks).lock().await);
        if window::is_large(blocks) && begin.elapsed() >= LONG_QUEUE {
            sleep(COMPLETION_GAP).await;
        }
        for (chunk, mut first, mut count) in pieces(start, blocks) {
            if self.state.borrow().pending.last_chunk != Some(chunk) {
                self.update(|state| {
                    if state.pending.bytes.total() >= state.window.batch_bytes() {
                        state.close_batch();
                    }
                });
                self.wait_until(|state| {
                    state.window.has_room(blocks) && !state.is_holding_too_much()
                })
                .await;
            }
            let mut own = bytes.split_off(..count * BLOCK_BYTES).unwrap_or_default();
            // A database writes the last page of its log again with each commit.
            if count > 1
                && !window::is_large(blocks)
                && let Some((head, rest)) = own.split_at_checked(BLOCK_BYTES)
                && self.state.borrow().has_logged(chunk, first, head)
            {
                (first, count, own) = (first + 1, count - 1, rest);
            }
            let patch = Patch::new(first, count, own);
            self.update(|state| state.add(chunk, &patch, blocks));
        }
    }

    /// Returns when all completed writes are durable, or at once if the write lag allows that.
    pub(crate) async fn flush(&self) {
        let may_return = self.update(|state| {
            let oldest = state
                .sending
                .front()
                .map_or(state.pending.since, |one| one.since);
            let may_return = self
                .lag
                .zip(oldest)
                .is_some_and(|(lag, oldest)| oldest.elapsed() < lag);
            state.pending.has_flush |= may_return && state.pending.since.is_some();
            may_return
        });
        if may_return {
            return;
        }
        let (begin, writes) = (Instant::now(), self.state.borrow().pending.writes);
        self.update(|state| state.window.has_flush = true);
        self.drain().await;
        self.update(|state| state.window.has_flush = false);
        if writes >= GATHER_WRITES_MIN && begin.elapsed() >= SLOW_FLUSH {
            self.update(|state| state.gather_until = Some(Instant::now() + GATHER_TIME));
        }
    }

    /// Returns when all completed writes are durable.
    pub(crate) async fn drain(&self) {
        let end = self.update(|state| {
            state.close_batch();
            state.log_end() + state.sending.len() as u64
        });
        self.wait_until(|state| state.log_end() >= end).await;
    }

    /// Sends the writes for which no flush is waiting.
    pub(super) async fn close_due_batches(&self) -> ! {
        loop {
            self.wait_until(|state| state.pending.since.is_some()).await;
            let since = self.state.borrow().pending.since;
            let is_due = |state: &State| {
                state.pending.since != since
                    || (state.pending.has_flush && state.sending.is_empty())
            };
            let _ = timeout(BATCH_DELAY, self.wait_until(is_due)).await;
            if self.state.borrow().pending.since == since {
                self.update(State::close_batch);
            }
        }
    }

    pub(super) async fn send_batches(&self) -> Result<!, Error> {
        let (mut next, mut running) = (self.state.borrow().log_end(), FuturesUnordered::new());
        loop {
            while let Some(batch) = self.state.borrow().batch(next) {
                running.push(self.send_batch(Source(next), batch));
                next += 1;
            }
            tokio::select! {
                biased;
                Some(result) = running.next() => result?,
                () = self.wait_until(|state| state.batch(next).is_some()) => {}
            }
        }
    }

    async fn send_batch(&self, source: Source, batch: Rc<Batch>) -> Result<(), Error> {
        let (begin, key, mut record, mut chunks) =
            (Instant::now(), source.key(), Vec::new(), Vec::new());
        let mut deltas = self.deltas_of(&batch).await;
        let saved = deltas
            .values()
            .flatten()
            .map(|(_, one)| BLOCK_BYTES - one.len())
            .sum();
        let unsent = self.update(|state| state.window.discount(batch.bytes, saved));
        for (&chunk, patch) in &batch.patches {
            let deltas: Deltas = deltas.remove(&chunk).unwrap_or_default();
            if patch.is_bulk() && !batch.is_atomic && deltas.is_empty() {
                Patch::default().encode(chunk, &deltas, &mut record);
                chunks.push(async move {
                    let mut bytes = vec![0; CHUNK_BYTES];
                    patch.apply(0, &mut bytes);
                    Ok((chunk, self.objects.stage(&chunk_key(chunk), &bytes).await?))
                });
            } else {
                patch.encode(chunk, &deltas, &mut record);
            }
        }
        let (staged, chunks) =
            try_join(self.objects.stage(&key, &record), try_join_all(chunks)).await?;
        self.wait_until(|state| state.log_end() == source.0).await;
        each(chunks, CALLS_MAX, async |(chunk, staged)| {
            let _guard = self.lock(chunk).await;
            self.objects.commit(staged).await?;
            // Under the lock; otherwise a checkpoint could write older blocks over the new chunk.
            self.update(|state| state.index.replace_chunk(chunk));
            Ok(())
        })
        .await?;
        self.objects.commit(staged).await?;
        let appended = self.update(|state| {
            state.sending.pop_front();
            state.window.complete(unsent, begin.elapsed());
            state.append(record)
        });
        appended.ok_or(Error::Damaged(key))
    }
}
