//! Reads a shard's rows as they will be once the staged changes of a snapshot are installed.

use super::shard::Shard;
use crate::Error;
use fjall::{Keyspace, Readable, Slice};
use metadata_state::Rows;
use std::ops::{ControlFlow, Range};

/// A range of keys of the state.
pub(crate) type KeyRange = Range<Vec<u8>>;
/// A key of the state, and its value.
pub(crate) type Row = (Slice, Slice);

/// Every key of the state begins with a letter.
pub(crate) fn all_keys() -> KeyRange {
    Vec::new()..vec![u8::MAX]
}

/// Returns the first key after `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The generations that are in use. An earlier layer hides the later ones. The number is the offset
/// from the current generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layer {
    /// The rows that have been received.
    Staged = 1,
    /// An empty row for each key that the snapshot does not have.
    Removed = 0x8000,
    /// The state.
    Current = 0,
}

impl Layer {
    pub(crate) const ALL: [Self; 3] = [Self::Staged, Self::Removed, Self::Current];

    /// The prefix of this layer's keys, given that of the state: shard and generation.
    pub(crate) fn prefix(self, [a, b, c, d]: [u8; 4]) -> [u8; 4] {
        let [c, d] = u16::from_be_bytes([c, d])
            .wrapping_add(self as u16)
            .to_be_bytes();
        [a, b, c, d]
    }
}

/// All layers of a shard at one point in time, without rows that are not in the tables yet.
#[derive(Clone)]
pub(crate) struct Overlay {
    pub(crate) snapshot: fjall::Snapshot,
    state: Keyspace,
    prefix: [u8; 4],
}

impl Overlay {
    pub(crate) fn of(shard: &Shard) -> Result<Self, Error> {
        Ok(Self {
            snapshot: shard.disk.snapshot_between_batches()?,
            state: shard.disk.state().clone(),
            prefix: shard.state_prefix(),
        })
    }

    /// The key of a layer's row in the keyspace.
    pub(crate) fn key(&self, layer: Layer, key: &[u8]) -> Vec<u8> {
        [&layer.prefix(self.prefix), key].concat()
    }

    /// The rows of one layer.
    pub(crate) fn layer(
        &self,
        layer: Layer,
        range: &KeyRange,
    ) -> impl Iterator<Item = Result<Row, Error>> + use<> {
        let range = self.key(layer, &range.start)..self.key(layer, &range.end);
        self.snapshot.range(&self.state, range).map(|row| {
            let (key, value) = row.into_inner()?;
            Ok((key.get(4..).unwrap_or_default().into(), value))
        })
    }

    /// The rows that result from all layers, each with its source.
    pub(crate) fn merged(
        &self,
        range: &KeyRange,
    ) -> impl Iterator<Item = Result<(Layer, Row), Error>> + use<> {
        let mut layers = Layer::ALL.map(|layer| (layer, self.layer(layer, range).peekable()));
        let rows = std::iter::from_fn(move || {
            // An error has no key, so it comes first.
            let key_of = |row: &Result<Row, Error>| row.as_ref().ok().map(|(key, _)| key.clone());
            let heads = layers
                .iter_mut()
                .filter_map(|(_, rows)| rows.peek().map(key_of));
            let (next, mut visible) = (heads.min()?, None);
            for (layer, rows) in &mut layers {
                if let Some(row) = rows.next_if(|row| key_of(row) == next) {
                    visible.get_or_insert(row.map(|row| (*layer, row)));
                }
            }
            visible
        });
        rows.filter(|row| !matches!(row, Ok((Layer::Removed, _))))
    }
}

impl Rows for Overlay {
    type Value = Slice;

    fn get(&self, key: &[u8]) -> Result<Option<Slice>, metadata_state::Error> {
        let row = self
            .merged(&(key.to_vec()..successor(key)))
            .next()
            .transpose()?;
        Ok(row.map(|(_, (_, value))| value))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), metadata_state::Error> {
        for row in self.merged(&(from.to_vec()..to.max(from).to_vec())) {
            let (_, (key, value)) = row?;
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}
