//! A snapshot that is being received, and its installation.
//!
//! The differences from the current state are stored beside it ([`Layer`]), and survive a restart.
//! The installation copies the smaller side. Either the unchanged rows join the staged ones, which
//! become the new generation, or the differences *patch* the current generation.

use super::encoding;
use super::overlay::{KeyRange, Layer, Overlay, Row, all_keys, successor};
use super::queue::Write;
use super::retention::free_bytes;
use super::shard::Shard;
use super::snapshot::{Chunk, remove_other_generations};
use super::types::{LogId, SnapshotMeta};
use crate::Error;
use fjall::Slice;
use std::rc::Rc;

/// The size of the rows that are copied or removed at once, in bytes.
const BATCH_BYTES: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };

/// A snapshot that has no readers yet.
pub struct Staged {
    pub(crate) shard: Rc<Shard>,
    /// The generation and the last applied entry of the state to which the staged rows are a
    /// difference. `None` if they are the whole snapshot.
    base: Option<(u16, Option<LogId>)>,
}

impl Staged {
    /// Starts to receive all rows of a snapshot. Removes the rows of an earlier attempt.
    pub(crate) async fn begin(shard: &Rc<Shard>) -> Result<Self, Error> {
        remove_other_generations(shard).await?;
        Ok(Self {
            shard: shard.clone(),
            base: None,
        })
    }

    /// Starts to receive differences. The rows of earlier attempts stay, and are compared, too.
    pub(crate) async fn resume(shard: &Rc<Shard>) -> Result<Self, Error> {
        let base = Some(version(shard));
        shard.disk.write_and_wait(Vec::new()).await?;
        Ok(Self {
            shard: shard.clone(),
            base,
        })
    }

    /// Whether the state has changed, or is about to, so that earlier comparisons are void.
    pub(crate) fn is_outdated(&self) -> bool {
        let committed = self.shard.raft_state().committed;
        self.base
            .is_some_and(|base| base != version(&self.shard) || committed > base.1)
    }

    /// Stores the next chunk. On return it is in the database, which applies backpressure to the
    /// sender.
    pub async fn push(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let chunk: Chunk = encoding::decode(chunk, "chunk of a snapshot")?;
        self.put(chunk).await
    }

    pub(crate) async fn put(&self, Chunk { rows }: Chunk) -> Result<(), Error> {
        let formats = rows
            .iter()
            .map(|(key, _)| metadata_state::format_of_row(&key.0));
        self.shard
            .disk
            .raise_format(formats.max().unwrap_or_default())?;
        let prefix = Layer::Staged.prefix(self.shard.state_prefix());
        let writes = rows.into_iter().map(|(key, value)| Write {
            key: [&prefix, key.0.as_slice()].concat().into(),
            value: Some(value.0.into()),
        });
        self.shard.disk.write_and_wait(writes.collect()).await
    }

    /// Removes all rows in these ranges from the snapshot.
    pub(crate) async fn remove(&self, ranges: Vec<KeyRange>) -> Result<(), Error> {
        rewrite(&self.shard, None, ranges, |_, _| {
            vec![
                (Layer::Staged, None),
                (Layer::Removed, Some(Slice::from([]))),
            ]
        })
        .await
    }

    /// Chooses the kind of installation, and does the work that does not change the state yet.
    /// Release 0.3 cannot complete an interrupted patch, so that needs `may_patch`.
    pub(crate) async fn prepare(&mut self, may_patch: bool) -> Result<(), Error> {
        if self.base.is_none() {
            return Ok(());
        }
        let overlay = Overlay::of(&self.shard)?;
        let measured = self
            .shard
            .disk
            .spawn_read(move |state| Ok((smaller_layer(&overlay, may_patch)?, free_bytes(state)?)));
        let ((copied, bytes), free_bytes) = measured.await?;
        // The database stops if the disk becomes full, and its merges need space, too.
        if bytes > free_bytes / 2 {
            self.shard.install_needs_bytes.set(bytes.saturating_mul(2));
            return Err(Error::System(std::io::ErrorKind::StorageFull.into()));
        }
        if copied == Layer::Staged {
            return self.shard.disk.raise_format(metadata_state::FORMAT_0_4);
        }
        if bytes > 0 {
            rewrite(&self.shard, None, vec![all_keys()], |source, value| {
                Vec::from_iter((source == Layer::Current).then_some((Layer::Staged, Some(value))))
            })
            .await?;
        }
        if !self.is_outdated() {
            self.base = None;
        }
        Ok(())
    }

    /// Replaces the shard's state, atomically for readers and for a restart.
    pub(crate) async fn install(self, meta: &SnapshotMeta) -> Result<(), Error> {
        let (shard, applied, members) = (&self.shard, meta.last_log_id, &meta.last_membership);
        match self.base {
            None => {
                let generation = shard
                    .raft_state()
                    .generation
                    .wrapping_add(Layer::Staged as u16);
                shard
                    .switch_generation(generation, applied, members)
                    .await?;
                remove_other_generations(shard).await
            }
            Some(base) if base == version(shard) => {
                shard.begin_patch(applied, members).await?;
                finish_patch(shard).await
            }
            Some(_) => Err(Error::Raft(
                "the shard has changed during the installation of a snapshot".into(),
            )),
        }
    }
}

fn version(shard: &Shard) -> (u16, Option<LogId>) {
    let raft_state = shard.raft_state();
    (raft_state.generation, raft_state.applied)
}

/// The layer that an installation copies, and the size of the rows that it copies, in bytes. Reads
/// only as much of the other.
pub(crate) fn smaller_layer(overlay: &Overlay, may_patch: bool) -> Result<(Layer, u64), Error> {
    let mut unchanged = overlay.merged(&all_keys()).filter_map(|row| match row {
        Ok((layer, row)) => (layer == Layer::Current).then_some(Ok(row)),
        Err(error) => Some(Err(error)),
    });
    let mut received = overlay.layer(Layer::Staged, &all_keys());
    let mut current: (_, _, &mut dyn Iterator<Item = _>) = (Layer::Current, 0, &mut unchanged);
    let mut staged: (_, _, &mut dyn Iterator<Item = _>) = (Layer::Staged, 0, &mut received);
    loop {
        let (layer, bytes, rows) = match may_patch && staged.1 < current.1 {
            true => &mut staged,
            false => &mut current,
        };
        match rows.next().transpose()? {
            Some((key, value)) => *bytes += (key.len() + value.len()) as u64,
            None => return Ok((*layer, *bytes)),
        }
    }
}

/// Moves the staged changes into the current generation, if a patch has begun. No batch changes the
/// [`Overlay`], which readers use meanwhile.
pub(crate) async fn finish_patch(shard: &Shard) -> Result<(), Error> {
    if !shard.raft_state().is_patching {
        return Ok(());
    }
    for layer in [Layer::Removed, Layer::Staged] {
        rewrite(shard, Some(layer), vec![all_keys()], |source, value| {
            vec![
                (source, None),
                (Layer::Current, (source == Layer::Staged).then_some(value)),
            ]
        })
        .await?;
    }
    shard.end_patch().await
}

/// Given the layer and the value of a row, returns the writes to its key.
type Rewrite = fn(Layer, Slice) -> Vec<(Layer, Option<Slice>)>;

/// Rewrites the rows of one layer in batches, or with `None` the merged rows.
async fn rewrite(
    shard: &Shard,
    source: Option<Layer>,
    mut ranges: Vec<KeyRange>,
    change: Rewrite,
) -> Result<(), Error> {
    while !ranges.is_empty() {
        let overlay = Overlay::of(shard)?;
        let read = shard
            .disk
            .spawn_read(move |_| Ok((next_batch(&overlay, source, &mut ranges, change)?, ranges)));
        let (writes, rest) = read.await?;
        shard.disk.write_and_wait(writes).await?;
        ranges = rest;
    }
    Ok(())
}

fn next_batch(
    overlay: &Overlay,
    source: Option<Layer>,
    ranges: &mut Vec<KeyRange>,
    change: Rewrite,
) -> Result<Vec<Write>, Error> {
    let (mut writes, mut bytes) = (Vec::new(), 0);
    while let Some(range) = ranges.pop() {
        let rows: Box<dyn Iterator<Item = Result<(Layer, Row), Error>>> = match source {
            Some(layer) => Box::new(
                overlay
                    .layer(layer, &range)
                    .map(move |row| Ok((layer, row?))),
            ),
            None => Box::new(overlay.merged(&range)),
        };
        for row in rows {
            let (layer, (key, value)) = row?;
            bytes += key.len() + value.len();
            writes.extend(
                change(layer, value)
                    .into_iter()
                    .map(|(layer, value)| Write {
                        key: overlay.key(layer, &key).into(),
                        value,
                    }),
            );
            if bytes >= BATCH_BYTES {
                ranges.push(successor(&key)..range.end);
                return Ok(writes);
            }
        }
    }
    Ok(writes)
}
