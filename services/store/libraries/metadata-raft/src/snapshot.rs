//! Transfer of a shard's whole state to another node. The sender reads it in chunks, and the
//! receiver stores them beside its old state.
//!
//! Each side has only one part of the state in memory at a time (`network.rs`). If the receiver
//! dies during the transfer, its old state is unchanged. Its next start or the next snapshot
//! removes the rows that it had received.

use super::encoding;
use super::queue::Write;
use super::shard::Shard;
use super::tables::bookkeeping_key;
use super::types::{LogId, SnapshotMeta, StoredMembership, Types};
use crate::Error;
use fjall::{Readable, Slice};
use serde::{Deserialize, Serialize};
use std::rc::Rc;

/// The maximum size of a chunk, in bytes. Only a chunk with a single row may be longer.
pub const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// The number of rows that are removed at once.
const REMOVAL_BATCH_ROWS: usize = 1_000;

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
    snapshot: fjall::Snapshot,
    shard: Rc<Shard>,
    prefix: [u8; 4],
    /// The last key of the previous chunk.
    after: Option<Slice>,
}

/// A batch of state machine keys and values.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Chunk {
    rows: Vec<(Vec<u8>, Vec<u8>)>,
}

impl View {
    /// Returns the current state.
    pub(crate) async fn of(shard: &Rc<Shard>) -> Result<Self, Error> {
        let snapshot = shard.disk.snapshot().await?;
        let generation = shard.raft_state().generation;
        let prefix = prefix(shard.number, generation);
        Ok(Self {
            snapshot,
            shard: shard.clone(),
            prefix,
            after: None,
        })
    }

    /// Returns the last entry that is applied to this state, and the membership at that time. Both
    /// are from the same moment as the rows.
    pub(crate) fn position(&self) -> Result<(Option<LogId>, StoredMembership), Error> {
        let (state, number) = (self.shard.disk.state(), self.shard.number);
        let applied = self.snapshot.get(state, bookkeeping_key(number, b'a'))?;
        let applied = applied
            .map(|row| encoding::decode(&row, "applied"))
            .transpose()?;
        let members = self.snapshot.get(state, bookkeeping_key(number, b'm'))?;
        let members = members
            .map(|row| encoding::decode(&row, "membership"))
            .transpose()?;
        Ok((applied, members.unwrap_or_default()))
    }

    /// Returns the next chunk, or `None` after the last one. Reads on another thread: a chunk has
    /// hundreds of rows, and there may be many more tombstones between them.
    pub async fn chunk(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let from = match &self.after {
            Some(after) => successor(after),
            None => self.prefix.to_vec(),
        };
        let (snapshot, to) = (self.snapshot.clone(), prefix_end(self.prefix));
        let read = self.shard.disk.spawn_read(move |state| {
            let mut chunk = Chunk::default();
            let (mut bytes, mut last) = (0, None);
            for row in snapshot.range(state, from..to) {
                let (key, value) = row.into_inner()?;
                bytes += key.len() + value.len();
                if bytes > CHUNK_BYTES_MAX && !chunk.rows.is_empty() {
                    break;
                }
                let state_key = key.get(4..).unwrap_or_default().to_vec();
                chunk.rows.push((state_key, value.to_vec()));
                last = Some(key);
            }
            let bytes = postcard::to_allocvec(&chunk);
            let bytes = bytes.map_err(|_| Error::Damaged("a chunk that does not encode"))?;
            Ok(last.map(|last| (bytes, last)))
        });
        let Some((bytes, last)) = read.await? else {
            return Ok(None);
        };
        self.after = Some(last);
        Ok(Some(bytes))
    }
}

/// Rows of a snapshot that is being received, in a generation that has no readers yet.
pub struct Staged {
    shard: Rc<Shard>,
    generation: u16,
}

impl Staged {
    /// Starts to receive a snapshot. Removes the rows of an earlier attempt.
    pub(crate) async fn begin(shard: &Rc<Shard>) -> Result<Self, Error> {
        remove_other_generations(shard).await?;
        let generation = shard.raft_state().generation.wrapping_add(1);
        Ok(Self {
            shard: shard.clone(),
            generation,
        })
    }

    /// Stores the next chunk. On return it is in the database, which applies backpressure to the
    /// sender.
    pub async fn push(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let chunk: Chunk = encoding::decode(chunk, "chunk of a snapshot")?;
        let formats = chunk
            .rows
            .iter()
            .map(|(key, _)| metadata_state::format_of_row(key));
        self.shard
            .disk
            .raise_format(formats.max().unwrap_or_default())?;
        let prefix = prefix(self.shard.number, self.generation);
        let writes = chunk.rows.into_iter().map(|(state_key, value)| {
            let key = [&prefix, state_key.as_slice()].concat();
            Write {
                key: key.into(),
                value: Some(value.into()),
            }
        });
        self.shard.disk.write_and_wait(writes.collect()).await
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
    shard
        .switch_generation(staged.generation, meta.last_log_id, &meta.last_membership)
        .await?;
    remove_other_generations(shard).await
}

/// Removes the rows of all generations except the current one.
pub(crate) async fn remove_other_generations(shard: &Rc<Shard>) -> Result<(), Error> {
    let current = shard.raft_state().generation;
    let (first, last) = (prefix(shard.number, 0), prefix(shard.number, u16::MAX));
    let current_prefix = prefix(shard.number, current);
    remove_range(shard, first.to_vec(), current_prefix.to_vec()).await?;
    remove_range(shard, prefix_end(current_prefix), prefix_end(last)).await
}

async fn remove_range(shard: &Rc<Shard>, mut from: Vec<u8>, to: Vec<u8>) -> Result<(), Error> {
    loop {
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
}

/// Returns the first key after `key`.
fn successor(key: &Slice) -> Vec<u8> {
    [key, &[0][..]].concat()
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
