//! The piece lists of the packs that were used last.

use super::PieceList;
use std::collections::HashMap;

/// The number of pieces, of 40 bytes each, after which a new generation begins.
const GENERATION_PIECES: usize = 512 * 1024;
/// The memory of an empty list, in pieces.
const LIST_OVERHEAD_PIECES: usize = 2;

/// Keeps the lists that were used in this generation or the previous one, by their pack's position.
#[derive(Default)]
pub(super) struct ListCache {
    current: HashMap<usize, PieceList>,
    current_pieces: usize,
    previous: HashMap<usize, PieceList>,
}

impl ListCache {
    pub(super) fn get(&mut self, position: usize) -> Option<PieceList> {
        if let Some(list) = self.previous.remove(&position) {
            self.insert([(position, list)]);
        }
        self.current.get(&position).cloned()
    }

    /// Adds lists. They do not evict each other.
    pub(super) fn insert(&mut self, lists: impl IntoIterator<Item = (usize, PieceList)>) {
        if self.current_pieces >= GENERATION_PIECES {
            self.previous = std::mem::take(&mut self.current);
            self.current_pieces = 0;
        }
        for (position, list) in lists {
            self.current_pieces += list.len() + LIST_OVERHEAD_PIECES;
            self.current.insert(position, list);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packs::Piece;

    #[test]
    fn cache_is_bounded_and_keeps_a_list_in_use() {
        let piece = Piece {
            id: [0; 32],
            bytes: 1,
            is_doubled: false,
        };
        let (mut cache, list) = (ListCache::default(), PieceList::from([piece; 1024]));
        for position in 0..20_000 {
            cache.insert([(position, list.clone())]);
            assert!(cache.get(0).is_some());
            assert!(cache.current.len() + cache.previous.len() <= 1024);
        }
    }
}
