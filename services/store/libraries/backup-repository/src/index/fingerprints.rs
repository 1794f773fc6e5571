//! A compact table from the first bytes of a piece's ID to the packs that may have the piece.

use crate::secret::Id;

/// An entry has three bytes for the position of a pack.
pub(super) const PACKS_MAX: usize = 1 << 24;
const GROUPS: usize = 1 << 16;
/// A group grows by this fraction of its size, so that little memory is unused.
const GROWTH_DIVISOR: usize = 16;

/// IDs are keyed hashes, so their first bytes are evenly distributed.
pub(super) type Fingerprint = [u8; 4];

pub(super) fn fingerprint_of(&[a, b, c, d, ..]: &Id) -> Fingerprint {
    [a, b, c, d]
}

/// The first half of a fingerprint selects a group. Its entries have the second half and a pack.
pub(super) struct Fingerprints(Vec<Vec<[u8; 5]>>);

impl Fingerprints {
    pub(super) fn with_capacity(pieces: usize) -> Self {
        let each = pieces / GROUPS;
        let group = |_| Vec::with_capacity(each + each / GROWTH_DIVISOR);
        Self((0..GROUPS).map(group).collect())
    }

    /// Adds pieces of the pack at a position below [`PACKS_MAX`].
    pub(super) fn add(&mut self, position: usize, fingerprints: &[Fingerprint]) {
        let [low, middle, high, ..] = position.to_le_bytes();
        for &[a, b, c, d] in fingerprints {
            if let Some(group) = self.0.get_mut(usize::from(u16::from_le_bytes([a, b]))) {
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
        let group = self.0.get(usize::from(u16::from_le_bytes([a, b])));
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
            let entries: usize = table.0.iter().map(Vec::capacity).sum();
            entries * size_of_val(&table.0[0][0])
        };
        let growth = memory(3_000_000) - memory(1_000_000);
        assert!(growth < 11_000_000, "{growth}");
    }
}
