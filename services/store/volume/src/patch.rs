//! In-memory changes to a volume, and their encoding as a log record. No I/O.
//!
//! A record has one entry for each changed chunk: its number (u32), a bit mask of the changed
//! blocks (u64), a mask of those that are not all zeros (u64), and the bytes of the latter. Numbers
//! are little-endian. A block that is only in the second mask is a [delta](crate::delta). An entry
//! without blocks means that the chunk's object was replaced, so that all earlier entries for this
//! chunk are obsolete.

use protocol::applications::VOLUME_BLOCK_BYTES as BLOCK_BYTES;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The number of blocks in a chunk: one for each bit of a mask.
pub(crate) const CHUNK_BLOCKS: usize = 64;
pub(crate) const CHUNK_BYTES: usize = CHUNK_BLOCKS * BLOCK_BYTES;

/// The approximate memory overhead of a patch, excluding its blocks.
const PATCH_BYTES: usize = 128;

const ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Deltas without their padding, by the block's number in its chunk.
pub(crate) type Deltas = BTreeMap<u8, Vec<u8>>;

/// The changed blocks of one chunk.
#[derive(Default)]
pub(crate) struct Patch {
    changed: u64,
    /// The changed blocks that are not all zeros.
    blocks: BTreeMap<u8, Rc<[u8]>>,
}

impl Patch {
    /// Sets `count` blocks starting at `first` to `bytes`. Missing bytes are zeros.
    pub(crate) fn new(first: usize, count: usize, bytes: &[u8]) -> Self {
        let (blocks, _) = bytes.as_chunks::<BLOCK_BYTES>();
        let blocks = blocks.iter().map(|block| block.as_slice());
        Self::of_blocks(mask(first, count), (first as u8..).zip(blocks))
    }

    /// Sets the blocks in the mask `changed` to these numbered `blocks`, or else to zeros.
    pub(crate) fn of_blocks<'a>(
        changed: u64,
        blocks: impl Iterator<Item = (u8, &'a [u8])>,
    ) -> Self {
        Self {
            changed,
            blocks: blocks
                .filter(|(_, block)| **block != ZEROS)
                .map(|(at, block)| (at, block.into()))
                .collect(),
        }
    }

    /// The changed blocks that are not all zeros, with their numbers.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = (u8, &[u8])> {
        self.blocks.iter().map(|(at, block)| (*at, &**block))
    }

    /// Whether the patch covers all of these blocks.
    pub(crate) fn covers(&self, first: usize, count: usize) -> bool {
        !self.changed & mask(first, count) == 0
    }

    /// Whether it replaces the whole chunk, mostly with data. Logging it would double the traffic.
    pub(crate) fn is_bulk(&self) -> bool {
        self.covers(0, CHUNK_BLOCKS) && self.blocks.len() > CHUNK_BLOCKS / 2
    }

    pub(crate) fn merge(&mut self, newer: &Self) {
        self.blocks.retain(|at, _| newer.changed >> at & 1 == 0);
        self.blocks
            .extend(newer.blocks.iter().map(|(at, block)| (*at, block.clone())));
        self.changed |= newer.changed;
    }

    /// Applies the patch to `bytes`, which begin at the chunk's block `first`.
    pub(crate) fn apply(&self, first: usize, bytes: &mut [u8]) {
        for (at, target) in (first as u8..).zip(bytes.as_chunks_mut::<BLOCK_BYTES>().0) {
            if self.changed >> at & 1 == 1 {
                target.copy_from_slice(self.blocks.get(&at).map_or(&ZEROS, |block| block));
            }
        }
    }

    /// Appends its entry to a record, with `deltas` in place of their blocks.
    pub(crate) fn encode(&self, chunk: u32, deltas: &Deltas, record: &mut Vec<u8>) {
        let add = |all: u64, at: &u8| all | 1 << at;
        record.extend(chunk.to_le_bytes());
        record.extend((self.changed & !deltas.keys().fold(0, add)).to_le_bytes());
        record.extend(self.blocks.keys().fold(0, add).to_le_bytes());
        for (at, block) in self.blocks() {
            let bytes = deltas.get(&at).map_or(block, Vec::as_slice);
            record.extend_from_slice(bytes);
            record.extend_from_slice(ZEROS.split_at(bytes.len()).1);
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        PATCH_BYTES + self.blocks.len() * BLOCK_BYTES
    }
}

/// An entry of a record, without the bytes of its blocks.
pub(crate) struct Entry {
    pub(crate) chunk: u32,
    pub(crate) changed: u64,
    pub(crate) deltas: u64,
    with_data: u64,
    offset: u32,
}

impl Entry {
    /// The number of each stored block, and its offset in the record.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = (u8, u32)> {
        let numbers = (0..CHUNK_BLOCKS as u8).filter(|at| self.with_data >> at & 1 == 1);
        numbers.zip((self.offset..).step_by(BLOCK_BYTES))
    }
}

/// Parses a record. `None` if it is malformed.
pub(crate) fn entries(record: &[u8]) -> Option<Vec<Entry>> {
    let (mut rest, mut all) = (record, Vec::new());
    while !rest.is_empty() {
        let chunk = u32::from_le_bytes(take(&mut rest)?);
        let [changed, with_data] = [take(&mut rest)?, take(&mut rest)?].map(u64::from_le_bytes);
        let offset = (record.len() - rest.len()).try_into().ok()?;
        rest = rest.get(with_data.count_ones() as usize * BLOCK_BYTES..)?;
        all.push(Entry {
            chunk,
            changed: changed | with_data,
            deltas: with_data & !changed,
            with_data,
            offset,
        });
    }
    Some(all)
}

/// One bit for each of `count` blocks starting at `first`.
pub(crate) fn mask(first: usize, count: usize) -> u64 {
    (((1_u128 << count) - 1) << first) as u64
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
