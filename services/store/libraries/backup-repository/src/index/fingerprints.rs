//! A compact table from the first bytes of a piece's ID to the packs that may have the piece.

use crate::secret::Id;

/// An entry has three bytes for the position of a pack.
pub(super) const PACKS_MAX: usize = 1 << 24;
const BYTE_VALUES: usize = 1 << 8;
const GROUPS: usize = BYTE_VALUES * BYTE_VALUES;
/// A group grows by this fraction of its size, so that little memory is unused.
const GROWTH_DIVISOR: usize = 16;

/// IDs are keyed hashes, so their first bytes are evenly distributed.
pub(super) type Fingerprint = [u8; 4];

pub(super) fn fingerprint_of(&[a, b, c, d, ..]: &Id) -> Fingerprint {
    [a, b, c, d]
}

/// The first half of a fingerprint selects a group. Its entries have the second half and a pack.
pub(super) struct Fingerprints {
    /// The groups by first and second byte. A row is allocated when it gets its first entry.
    rows: Vec<Vec<Vec<[u8; 5]>>>,
    group_capacity: usize,
}

impl Fingerprints {
    pub(super) fn with_capacity(pieces: usize) -> Self {
        let each = pieces / GROUPS;
        Self {
            rows: vec![Vec::new(); BYTE_VALUES],
            group_capacity: each + each / GROWTH_DIVISOR,
        }
    }

    /// Adds pieces of the pack at a position below [`PACKS_MAX`].
    pub(super) fn add(&mut self, position: usize, fingerprints: &[Fingerprint]) {
        let [low, middle, high, ..] = position.to_le_bytes();
        for &[a, b, c, d] in fingerprints {
            let Some(row) = self.rows.get_mut(usize::from(a)) else {
                continue;
            };
            if row.is_empty() {
                row.resize_with(BYTE_VALUES, || Vec::with_capacity(self.group_capacity));
            }
            if let Some(group) = row.get_mut(usize::from(b)) {
                if group.len() == group.capacity() {
                    group.reserve_exact(group.len() / GROWTH_DIVISOR + 1);
                }
                group.push([c, d, low, middle, high]);
            }
        }
    }

    /// The sorted positions of the packs that have a piece with the same fingerprint as `id`.
    pub(super) fn candidates(&self, id: &Id) -> Vec<usize> {
        let [a, b, c, d] = fingerprint_of(id);
        let row = self.rows.get(usize::from(a));
        let group = row.and_then(|row| row.get(usize::from(b)));
        let entries = group.into_iter().flatten();
        let mut positions: Vec<usize> = entries
            .filter(|entry| entry[0] == c && entry[1] == d)
            .map(|&[_, _, low, middle, high]| u32::from_le_bytes([low, middle, high, 0]) as usize)
            .collect();
        positions.sort_unstable();
        positions.dedup();
        positions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_piece_needs_less_than_5_5_bytes() {
        let memory = |pieces: usize| {
            let (mut table, mut bytes) = (Fingerprints::with_capacity(0), vec![0; 4 * pieces]);
            blake3::Hasher::new().finalize_xof().fill(&mut bytes);
            table.add(PACKS_MAX - 1, bytes.as_chunks().0);
            assert_eq!(table.candidates(&bytes.as_chunks().0[7]), [PACKS_MAX - 1]);
            let entries: usize = table.rows.iter().flatten().map(Vec::capacity).sum();
            entries * size_of_val(&table.rows[0][0][0])
        };
        let growth = memory(3_000_000) - memory(1_000_000);
        assert!(growth < 11_000_000, "{growth}");
    }
}
