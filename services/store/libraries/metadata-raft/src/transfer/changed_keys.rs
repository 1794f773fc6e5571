//! The keys that a leader changes during a transfer, in bounded memory.

use super::message::common_prefix;
use crate::overlay::{KeyRange, successor};
use std::collections::BTreeMap;
use std::ops::Bound;

/// Above this much memory, neighbouring ranges are joined.
const BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 2 << 20 };
/// The memory of a range without its keys, in bytes.
const RANGE_BYTES: usize = 128;

/// Disjoint ranges that contain all changed keys.
#[derive(Default)]
pub(crate) struct ChangedKeys {
    /// By their first key.
    ranges: BTreeMap<Vec<u8>, Changed>,
    bytes: usize,
}

struct Changed {
    end: Vec<u8>,
    /// The first and the last entry that have changed the range.
    first_index: u64,
    last_index: u64,
}

impl ChangedKeys {
    /// Records that the entry with this index changes a key. Indexes must not decrease.
    pub(crate) fn insert(&mut self, key: &[u8], index: u64) {
        let mut before = self
            .ranges
            .range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        match before.next_back() {
            Some((_, range)) if key < range.end.as_slice() => range.last_index = index,
            _ => self.add(
                key.to_vec(),
                Changed {
                    end: successor(key),
                    first_index: index,
                    last_index: index,
                },
            ),
        }
        if self.bytes > BYTES_MAX {
            self.coarsen();
        }
    }

    /// Returns the ranges that have changed up to the entry `index`. Keeps those with later changes.
    pub(super) fn take_up_to(&mut self, index: u64) -> Vec<KeyRange> {
        let mut taken = Vec::new();
        for (start, range) in std::mem::take(self).ranges {
            if range.first_index <= index {
                taken.push(start.clone()..range.end.clone());
            }
            if range.last_index > index {
                self.add(start, range);
            }
        }
        taken
    }

    fn add(&mut self, start: Vec<u8>, range: Changed) {
        self.bytes += RANGE_BYTES + start.len() + range.end.len();
        self.ranges.insert(start, range);
    }

    /// Joins the closer half of all neighbours. A long common prefix suggests few rows in between.
    fn coarsen(&mut self) {
        let neighbours = self.ranges.values().zip(self.ranges.keys().skip(1));
        let mut prefixes =
            Vec::from_iter(neighbours.map(|(one, next)| common_prefix(&one.end, next)));
        prefixes.sort_unstable();
        let median = prefixes
            .get(prefixes.len() / 2)
            .copied()
            .unwrap_or_default();
        let mut ranges = std::mem::take(self).ranges.into_iter().peekable();
        while let Some((start, mut range)) = ranges.next() {
            while let Some((_, next)) =
                ranges.next_if(|(next, _)| common_prefix(&range.end, next) >= median)
            {
                range = Changed {
                    end: next.end,
                    first_index: range.first_index.min(next.first_index),
                    last_index: range.last_index.max(next.last_index),
                };
            }
            self.add(start, range);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn no_change_is_forgotten(keys in vec(vec(0..4_u8, 1..6), 0..120), split in 0..120_u64) {
            let mut changed = ChangedKeys::default();
            for (index, key) in (0..).zip(&keys) {
                changed.insert(key, index);
                prop_assert!(changed.bytes <= BYTES_MAX);
            }
            let (early, late) = (changed.take_up_to(split), changed.take_up_to(u64::MAX));
            for (index, key) in (0..).zip(&keys) {
                let ranges = if index <= split { &early } else { &late };
                prop_assert!(ranges.iter().any(|range| range.contains(key)));
            }
            prop_assert!(changed.ranges.is_empty());
        }
    }
}
