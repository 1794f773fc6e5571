//! The locations of one shard's entries. They take 17 bytes of memory each, a quarter of what a map
//! with one item for each entry takes.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

/// The number of consecutive indexes in a page.
const PAGE_ENTRIES: usize = 64;

type Page = [Option<EntryLocation>; PAGE_ENTRIES];

/// Where an entry's record is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryLocation {
    pub(crate) segment: u64,
    pub(crate) at: u32,
    length: NonZeroU32,
}

impl EntryLocation {
    /// `None` if the offset or the length is 4 GiB or more.
    pub(crate) fn new(segment: u64, at: u64, length: usize) -> Option<Self> {
        Some(Self {
            segment,
            at: u32::try_from(at).ok()?,
            length: NonZeroU32::new(u32::try_from(length).ok()?)?,
        })
    }

    pub(crate) fn length(&self) -> usize {
        self.length.get() as usize
    }
}

/// The entries of one shard by log index. There can be gaps during recovery.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    /// By the index of the first slot.
    pages: BTreeMap<u64, Box<Page>>,
}

impl Entries {
    pub(crate) fn insert(&mut self, index: u64, location: EntryLocation) {
        let (first, slot) = split(index);
        let page = self.pages.entry(first);
        let page = page.or_insert_with(|| Box::new([None; PAGE_ENTRIES]));
        if let Some(slot) = page.get_mut(slot) {
            *slot = Some(location);
        }
    }

    /// Removes the entries from `index` on.
    pub(crate) fn remove_from(&mut self, index: u64) {
        let (first, slot) = split(index);
        self.pages.split_off(&index);
        if let Some(page) = self.pages.get_mut(&first) {
            page.split_at_mut(slot).1.fill(None);
        }
    }

    /// Removes the entries before `index`.
    pub(crate) fn remove_before(&mut self, index: u64) {
        let (first, slot) = split(index);
        self.pages = self.pages.split_off(&first);
        if let Some(page) = self.pages.get_mut(&first) {
            page.split_at_mut(slot).0.fill(None);
        }
    }

    /// The entries from index `from` on, in order.
    pub(crate) fn iter_from(
        &self,
        from: u64,
    ) -> impl DoubleEndedIterator<Item = (u64, EntryLocation)> {
        let entries = self.pages.range(split(from).0..).flat_map(|(first, page)| {
            let slots = page.iter().enumerate();
            slots.filter_map(move |(slot, location)| Some((first + slot as u64, (*location)?)))
        });
        entries.filter(move |(index, _)| *index >= from)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, EntryLocation)> {
        self.iter_from(0)
    }
}

/// The first index of an entry's page, and its slot there.
fn split(index: u64) -> (u64, usize) {
    let slot = index % PAGE_ENTRIES as u64;
    (index - slot, slot as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn entries_behave_like_a_map(steps in proptest::collection::vec((0..20_u64, 0..200_u64), 0..60), from in 0..200_u64) {
            let (mut entries, mut map) = (Entries::default(), BTreeMap::new());
            for (kind, index) in steps {
                match kind {
                    0 => {
                        entries.remove_from(index);
                        map.retain(|one, _| *one < index);
                    }
                    1 => {
                        entries.remove_before(index);
                        map.retain(|one, _| *one >= index);
                    }
                    segment => {
                        let location = EntryLocation::new(segment, index, 8).unwrap();
                        entries.insert(index, location);
                        map.insert(index, location);
                    }
                }
            }
            prop_assert!(entries.iter_from(from).eq(map.split_off(&from)));
        }
    }
}
