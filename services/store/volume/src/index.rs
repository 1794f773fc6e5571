//! Which chunks exist, and where the blocks are that are newer than their chunk. No I/O.

use crate::objects::{LOG_PREFIX, SEGMENT_PREFIX, numbered_key};
use crate::patch::{self, CHUNK_BLOCKS};
use protocol::applications::VOLUME_BLOCK_BYTES as BLOCK_BYTES;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An immutable object with blocks of any chunks: the number of a record, or of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Source(pub(crate) u64);

impl Source {
    const SEGMENT_BIT: u64 = 1 << 63;

    pub(crate) fn new_segment() -> Self {
        Self(runtime::random_u64() | Self::SEGMENT_BIT)
    }

    /// Whether it is outside a log that begins with the record `start`.
    pub(crate) fn is_outside_log(self, start: u64) -> bool {
        !(start..Self::SEGMENT_BIT).contains(&self.0)
    }

    pub(crate) fn key(self) -> String {
        match self.0 & Self::SEGMENT_BIT {
            0 => numbered_key(LOG_PREFIX, self.0),
            _ => numbered_key(SEGMENT_PREFIX, self.0),
        }
    }
}

/// Where one block is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredLocation", into = "StoredLocation")]
pub(crate) struct Location {
    /// The block's number in its chunk.
    pub(crate) block: u8,
    pub(crate) source: Source,
    /// The size of the source, including its obsolete blocks.
    pub(crate) source_blocks: u16,
    /// In bytes.
    pub(crate) offset: u32,
    /// Whether it is stored as a [delta](crate::delta).
    pub(crate) is_delta: bool,
}

/// The fields in order, with `is_delta` as the highest bit of the first.
type StoredLocation = (u8, Source, u16, u32);

impl From<Location> for StoredLocation {
    fn from(one: Location) -> Self {
        let first = one.block | u8::from(one.is_delta) << 7;
        (first, one.source, one.source_blocks, one.offset)
    }
}

impl From<StoredLocation> for Location {
    fn from((first, source, source_blocks, offset): StoredLocation) -> Self {
        Self {
            block: first & 0x7f,
            source,
            source_blocks,
            offset,
            is_delta: first >> 7 == 1,
        }
    }
}

/// The durable changes that the object of a chunk may lack.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Overlay {
    /// One bit for each changed block. Those without a location are zeros.
    pub(crate) changed: u64,
    pub(crate) locations: Vec<Location>,
}

impl Overlay {
    /// Whether it sets the whole chunk to zeros.
    pub(crate) fn is_hole(&self) -> bool {
        self.changed == u64::MAX && self.locations.is_empty()
    }

    /// One bit for each block that does not depend on the chunk's object.
    pub(crate) fn replaced(&self) -> u64 {
        let deltas = self.locations.iter().filter(|one| one.is_delta);
        deltas.fold(self.changed, |mask, one| mask & !(1 << one.block))
    }

    fn zeros(&self) -> u64 {
        self.locations
            .iter()
            .fold(self.changed, |mask, one| mask & !(1 << one.block))
    }
}

/// A stored part of the index, in postcard. Its entries replace those of earlier pages.
#[derive(Default, Serialize, Deserialize)]
struct Page {
    existing: BTreeMap<u32, u64>,
    overlays: Vec<(u32, Overlay)>,
}

#[derive(Default)]
pub(crate) struct Index {
    /// False in the format of release 0.3, which does not record the existing chunks.
    pub(crate) is_complete: bool,
    /// One bit for each chunk that has an object, in groups of 64.
    existing: BTreeMap<u32, u64>,
    overlays: BTreeMap<u32, Overlay>,
    /// The chunks whose entries have changed since the last page.
    unsaved: BTreeSet<u32>,
}

impl Index {
    pub(crate) fn overlays(&self) -> &BTreeMap<u32, Overlay> {
        &self.overlays
    }

    pub(crate) fn locations(&self) -> impl Iterator<Item = &Location> {
        self.overlays.values().flat_map(|one| &one.locations)
    }

    /// Whether a chunk has an object; `None` if only the store knows.
    pub(crate) fn exists(&self, chunk: u32) -> Option<bool> {
        let group = self.existing.get(&(chunk / u64::BITS)).unwrap_or(&0);
        self.is_complete
            .then_some(group >> (chunk % u64::BITS) & 1 == 1)
    }

    pub(crate) fn set_exists(&mut self, chunk: u32, exists: bool) {
        let (group, bit) = (
            self.existing.entry(chunk / u64::BITS).or_default(),
            1 << (chunk % u64::BITS),
        );
        *group = if exists { *group | bit } else { *group & !bit };
        self.mark_unsaved(chunk);
    }

    /// Records that each chunk with a delta exists. Compaction may have created it after the last
    /// checkpoint.
    pub(crate) fn add_bases(&mut self) {
        let bases = self.overlays.iter().filter(|(chunk, one)| {
            one.replaced() != one.changed && self.exists(**chunk) == Some(false)
        });
        for chunk in Vec::from_iter(bases.map(|(chunk, _)| *chunk)) {
            self.set_exists(chunk, true);
        }
    }

    pub(crate) fn forget_existing(&mut self) {
        self.existing.clear();
    }

    /// Applies a record. `None` if it is malformed.
    pub(crate) fn apply(&mut self, source: Source, record: &[u8]) -> Option<()> {
        let source_blocks = u16::try_from(record.len() / BLOCK_BYTES).ok()?;
        for entry in patch::entries(record)? {
            if entry.changed == 0 {
                self.replace_chunk(entry.chunk);
                continue;
            }
            let overlay = self.overlays.entry(entry.chunk).or_default();
            overlay.changed |= entry.changed;
            overlay
                .locations
                .retain(|one| entry.changed >> one.block & 1 == 0);
            overlay
                .locations
                .extend(entry.blocks().map(|(block, offset)| Location {
                    block,
                    source,
                    source_blocks,
                    offset,
                    is_delta: entry.deltas >> block & 1 == 1,
                }));
            self.mark_unsaved(entry.chunk);
        }
        Some(())
    }

    /// Records that the object of a chunk is newer than all its other blocks.
    pub(crate) fn replace_chunk(&mut self, chunk: u32) {
        self.overlays.remove(&chunk);
        self.set_exists(chunk, true);
    }

    /// Records that a chunk now includes `merged`, an earlier state of its overlay.
    pub(crate) fn remove_merged(&mut self, chunk: u32, merged: &Overlay, exists: bool) {
        let mut rest = self.overlays.remove(&chunk).unwrap_or_default();
        rest.changed &= !(rest.zeros() & merged.zeros());
        for one in rest
            .locations
            .extract_if(.., |one| merged.locations.contains(one))
        {
            rest.changed &= !(1 << one.block);
        }
        self.overlays
            .extend((rest.changed != 0).then_some((chunk, rest)));
        self.set_exists(chunk, exists);
    }

    /// Records the copy of a block, unless the block has changed meanwhile.
    pub(crate) fn relocate(&mut self, chunk: u32, old: Location, new: Location) {
        if let Some(overlay) = self.overlays.get_mut(&chunk)
            && let Some(current) = overlay.locations.iter_mut().find(|one| **one == old)
        {
            *current = new;
            self.mark_unsaved(chunk);
        }
    }

    /// The number of pages of the whole index.
    pub(crate) fn page_count(&self, page_overlays: usize) -> u64 {
        self.overlays.len().div_ceil(page_overlays) as u64
    }

    /// Encodes all entries, or those that have changed since the last call. Returns at least one
    /// page.
    pub(crate) fn take_pages(
        &mut self,
        is_whole: bool,
        page_overlays: usize,
    ) -> Result<Vec<Vec<u8>>, postcard::SerializerError<!, !>> {
        let mut chunks = std::mem::take(&mut self.unsaved);
        let groups = chunks.iter().map(|chunk| chunk / u64::BITS);
        let mut existing = groups
            .filter_map(|group| Some((group, *self.existing.get(&group)?)))
            .collect();
        if is_whole {
            (chunks, existing) = (
                self.overlays.keys().copied().collect(),
                self.existing.clone(),
            );
        }
        let entry = |chunk| {
            (
                chunk,
                self.overlays.get(&chunk).cloned().unwrap_or_default(),
            )
        };
        let (mut entries, mut pages) = (chunks.into_iter().map(entry), Vec::new());
        while pages.is_empty() || entries.len() > 0 {
            pages.push(postcard::to_vec(&Page {
                existing: std::mem::take(&mut existing),
                overlays: entries.by_ref().take(page_overlays).collect(),
            })?);
        }
        Ok(pages)
    }

    /// Adds a stored page. `None` if it is malformed.
    pub(crate) fn load(&mut self, page: &[u8]) -> Option<()> {
        let page: Page = postcard::from_bytes(page).ok()?;
        self.existing.extend(page.existing);
        for (chunk, overlay) in page.overlays {
            if overlay
                .locations
                .iter()
                .any(|one| usize::from(one.block) >= CHUNK_BLOCKS)
            {
                return None;
            }
            self.overlays.remove(&chunk);
            self.overlays
                .extend((overlay.changed != 0).then_some((chunk, overlay)));
        }
        self.is_complete = true;
        Some(())
    }

    fn mark_unsaved(&mut self, chunk: u32) {
        // The first pages have the whole index.
        self.unsaved.extend(self.is_complete.then_some(chunk));
    }
}
