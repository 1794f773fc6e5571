//! The list of the blocks on one extra disk, in memory. Lookups, sweeps and audits read it instead
//! of the disk, so that the disk can spin down. It takes 36 bytes per block.

use protocol::block::BlockId;
use std::collections::BTreeMap;

/// A block, and the size of its file.
pub(super) type Entry = (BlockId, u32);

/// A full list grows by this fraction, instead of doubling.
const GROWTH_DIVISOR: usize = 16;

/// The entries of the partitions that are loaded, each sorted by id.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    partitions: BTreeMap<u8, Vec<Entry>>,
    pub(super) blocks: u64,
    pub(super) bytes: u64,
}

impl Catalog {
    pub(super) fn is_loaded(&self, partition: u8) -> bool {
        self.partitions.contains_key(&partition)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.partitions.len() == protocol::placement::PARTITIONS
    }

    /// Sets the entries of a partition that is not loaded yet.
    pub(super) fn load(&mut self, partition: u8, mut entries: Vec<Entry>) {
        entries.sort_unstable();
        entries.dedup_by_key(|(id, _)| *id);
        entries.shrink_to_fit();
        self.blocks += entries.len() as u64;
        self.bytes += entries
            .iter()
            .map(|(_, bytes)| u64::from(*bytes))
            .sum::<u64>();
        self.partitions.insert(partition, entries);
    }

    pub(super) fn entries(&self, partition: u8) -> &[Entry] {
        self.partitions.get(&partition).map_or(&[], Vec::as_slice)
    }

    pub(super) fn file_bytes(&self, id: &BlockId) -> Option<u32> {
        let entries = self.entries(id.partition());
        let at = entries.binary_search_by_key(id, |(id, _)| *id).ok()?;
        entries.get(at).map(|(_, bytes)| *bytes)
    }

    /// Adds a block to a partition that is loaded.
    pub(super) fn insert(&mut self, id: &BlockId, bytes: u32) {
        if let Some(entries) = self.partitions.get_mut(&id.partition())
            && let Err(at) = entries.binary_search_by_key(id, |(id, _)| *id)
        {
            if entries.len() == entries.capacity() {
                entries.reserve_exact(entries.len() / GROWTH_DIVISOR + 1);
            }
            entries.insert(at, (*id, bytes));
            self.blocks += 1;
            self.bytes += u64::from(bytes);
        }
    }

    pub(super) fn remove(&mut self, id: &BlockId) {
        if let Some(entries) = self.partitions.get_mut(&id.partition())
            && let Ok(at) = entries.binary_search_by_key(id, |(id, _)| *id)
        {
            self.blocks -= 1;
            self.bytes -= u64::from(entries.remove(at).1);
        }
    }
}
