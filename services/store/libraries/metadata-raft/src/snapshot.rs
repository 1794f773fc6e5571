//! Snapshots of a shard's state, and the generations in which it is stored.

use super::encoding;
use super::overlay::{Layer, Overlay, all_keys, successor};
use super::queue::Write;
use super::shard::Shard;
use super::staged::Staged;
use super::tables::bookkeeping_key;
use super::types::{LogId, SnapshotMeta, StoredMembership, Types};
use crate::Error;
use fjall::{Readable, Slice};
use protocol::peers::Chunk as Bytes;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum size of a chunk, in bytes. Only a chunk with a single row may be longer.
pub const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// The number of rows that are removed at once.
const REMOVAL_BATCH_ROWS: usize = 1_000;
/// A view keeps all later memtables in memory, and replaced tables on the disk. So it expires when
/// this many bytes of rows have been written, or at this age.
const VIEW_PINNED_BYTES_MAX: u64 = 32 << 20;
const VIEW_AGE_MAX: Duration = Duration::from_secs(600);

pub(crate) type RaftSnapshot = openraft::alias::SnapshotOf<Types, Snapshot>;

/// A snapshot to send, or a received one.
pub enum Snapshot {
    /// This node's state, to be sent.
    View(View),
    /// Received from the leader.
    Staged(Staged),
}

/// A point-in-time view of a shard's state.
pub struct View {
    pub(crate) rows: Overlay,
    pub(crate) shard: Rc<Shard>,
    /// The key at which the next chunk begins.
    next: Vec<u8>,
    created: Instant,
    row_bytes_before: u64,
}

/// A batch of state machine keys and values.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) rows: Vec<(Bytes, Bytes)>,
}

impl Chunk {
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.rows.push((Bytes(key.to_vec()), Bytes(value.to_vec())));
    }
}

impl View {
    /// Returns the current state.
    pub(crate) async fn of(shard: &Rc<Shard>) -> Result<Self, Error> {
        shard.disk.write_and_wait(Vec::new()).await?;
        Ok(Self {
            rows: Overlay::of(shard)?,
            shard: shard.clone(),
            next: Vec::new(),
            created: Instant::now(),
            row_bytes_before: shard.disk.activity.row_bytes.get(),
        })
    }

    /// Whether the view should be replaced by a new one.
    pub(crate) fn is_expired(&self) -> bool {
        let pinned = self.shard.disk.activity.row_bytes.get() - self.row_bytes_before;
        pinned > VIEW_PINNED_BYTES_MAX || self.created.elapsed() > VIEW_AGE_MAX
    }

    /// Returns the last entry that is applied to this state, and the membership at that time. Both
    /// are from the same moment as the rows.
    pub(crate) fn position(&self) -> Result<(Option<LogId>, StoredMembership), Error> {
        let (state, number) = (self.shard.disk.state(), self.shard.number);
        let applied = self
            .rows
            .snapshot
            .get(state, bookkeeping_key(number, b'a'))?;
        let applied = applied
            .map(|row| encoding::decode(&row, "applied"))
            .transpose()?;
        let members = self
            .rows
            .snapshot
            .get(state, bookkeeping_key(number, b'm'))?;
        let members = members
            .map(|row| encoding::decode(&row, "membership"))
            .transpose()?;
        Ok((applied, members.unwrap_or_default()))
    }

    /// Returns the next chunk, or `None` after the last one. Reads on another thread: a chunk has
    /// hundreds of rows, and there may be many more tombstones between them.
    pub async fn chunk(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let (rows, range) = (self.rows.clone(), self.next.clone()..all_keys().end);
        let read = self.shard.disk.spawn_read(move |_| {
            let (mut chunk, mut bytes) = (Chunk::default(), 0);
            for row in rows.layer(Layer::Current, &range) {
                let (key, value) = row?;
                // The lengths take about four bytes.
                bytes += 4 + key.len() + value.len();
                if bytes > CHUNK_BYTES_MAX && !chunk.rows.is_empty() {
                    break;
                }
                chunk.push(&key, &value);
            }
            Ok(chunk)
        });
        let chunk = read.await?;
        let Some((last, _)) = chunk.rows.last() else {
            return Ok(None);
        };
        self.next = successor(&last.0);
        encoding::encode_to_vec(&chunk).map(Some)
    }
}

/// Replaces the shard's state with a received snapshot.
pub(crate) async fn install(
    shard: &Rc<Shard>,
    meta: &SnapshotMeta,
    snapshot: Snapshot,
) -> Result<(), Error> {
    let staged = match snapshot {
        Snapshot::Staged(staged) => staged,
        // A snapshot from another store in this process.
        Snapshot::View(mut view) => {
            let mut staged = Staged::begin(shard).await?;
            while let Some(chunk) = view.chunk().await? {
                staged.push(&chunk).await?;
            }
            staged
        }
    };
    staged.install(meta).await
}

/// Completes an installation that was interrupted. Staged changes stay for the next transfer;
/// returns whether there are any.
pub(crate) async fn recover(shard: &Rc<Shard>) -> Result<bool, Error> {
    super::staged::finish_patch(shard).await?;
    remove_generations_except(shard, &Layer::ALL).await?;
    let rows = Overlay::of(shard)?;
    let has_rows = |layer| rows.layer(layer, &all_keys()).next().is_some();
    Ok(has_rows(Layer::Staged) || has_rows(Layer::Removed))
}

/// Removes the rows of all generations except the current one.
pub(crate) async fn remove_other_generations(shard: &Rc<Shard>) -> Result<(), Error> {
    remove_generations_except(shard, &[Layer::Current]).await
}

async fn remove_generations_except(shard: &Rc<Shard>, kept: &[Layer]) -> Result<(), Error> {
    let mut kept = Vec::from_iter(kept.iter().map(|layer| layer.prefix(shard.state_prefix())));
    kept.sort_unstable();
    let mut from = prefix(shard.number, 0).to_vec();
    for prefix in kept {
        remove_range(shard, from, prefix.to_vec()).await?;
        from = prefix_end(prefix);
    }
    remove_range(shard, from, prefix_end(prefix(shard.number, u16::MAX))).await
}

async fn remove_range(shard: &Rc<Shard>, mut from: Vec<u8>, to: Vec<u8>) -> Result<(), Error> {
    while from < to {
        let range = from.clone()..to.clone();
        let read = shard.disk.spawn_read(move |state| {
            let keys = state
                .range(range)
                .take(REMOVAL_BATCH_ROWS)
                .map(fjall::Guard::key);
            Ok(keys.collect::<Result<Vec<Slice>, _>>()?)
        });
        let keys = read.await?;
        let Some(last) = keys.last() else {
            return Ok(());
        };
        // Continues after the last removed key. A scan from the start would pass over all new
        // tombstones.
        from = successor(last);
        let removals = keys.into_iter().map(|key| Write { key, value: None });
        shard.disk.write_and_wait(removals.collect()).await?;
    }
    Ok(())
}

fn prefix(shard: u16, generation: u16) -> [u8; 4] {
    let ([a, b], [c, d]) = (shard.to_be_bytes(), generation.to_be_bytes());
    [a, b, c, d]
}

/// Returns the first key after all keys that start with `prefix`.
fn prefix_end(prefix: [u8; 4]) -> Vec<u8> {
    match u32::from_be_bytes(prefix).checked_add(1) {
        Some(next) => next.to_be_bytes().to_vec(),
        None => vec![u8::MAX; 5],
    }
}
