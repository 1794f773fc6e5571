//! The in-memory index from pieces to packs. It is the only large structure of a backup: each copy
//! of a piece needs 40 bytes in its pack's list, and about 15 in the search tree.

use crate::packs::{Pack, PackName};
use crate::secret::Id;
use std::collections::{BTreeSet, HashSet};

/// The location of one copy of a piece.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Location {
    /// The position of its pack in [`Index::packs`].
    pub(crate) pack: usize,
    /// Its position in the pack.
    pub(crate) piece: usize,
    /// Its position among the pieces of all packs.
    pub(crate) number: usize,
    pub(crate) bytes: u32,
    pub(crate) is_doubled: bool,
}

#[derive(Default)]
pub(crate) struct Index {
    packs: Vec<Pack>,
    /// The number of each pack's first piece.
    starts: Vec<usize>,
    names: HashSet<PackName>,
    /// The first bytes of each copy's ID, and its number.
    numbers: BTreeSet<(u32, u32)>,
    /// The copies that are known to be damaged, by pack and position.
    lost: HashSet<(PackName, usize)>,
    /// The packs that are known to be missing or unreadable.
    lost_packs: HashSet<PackName>,
}

impl Index {
    pub(crate) fn packs(&self) -> &[Pack] {
        &self.packs
    }

    /// The number of pieces in all packs.
    pub(crate) fn count(&self) -> usize {
        self.numbers.len()
    }

    /// Adds a pack, unless it is already indexed.
    pub(crate) fn add(&mut self, mut pack: Pack) {
        if !self.names.insert(pack.name) {
            return;
        }
        self.starts.push(self.count());
        for piece in &pack.pieces {
            // More pieces than a u32 counts would need 220 GiB of memory.
            self.numbers
                .insert((prefix_of(&piece.id), self.count() as u32));
        }
        pack.pieces.shrink_to_fit();
        self.packs.push(pack);
    }

    /// Removes the packs at these positions. The remaining packs and pieces are renumbered.
    pub(crate) fn remove(&mut self, positions: &HashSet<usize>) {
        self.starts.clear();
        self.names.clear();
        self.numbers.clear();
        for (position, pack) in std::mem::take(&mut self.packs).into_iter().enumerate() {
            if !positions.contains(&position) {
                self.add(pack);
            }
        }
    }

    /// All copies of a piece, lost ones included, in the order of their numbers.
    pub(crate) fn locations(&self, id: &Id) -> impl Iterator<Item = Location> {
        let prefix = prefix_of(id);
        let candidates = self.numbers.range((prefix, 0)..=(prefix, u32::MAX));
        candidates.filter_map(move |&(_, number)| {
            let number = number as usize;
            let pack = self
                .starts
                .partition_point(|start| *start <= number)
                .checked_sub(1)?;
            let piece = number - self.starts.get(pack)?;
            let found = self.packs.get(pack)?.pieces.get(piece)?;
            (found.id == *id).then_some(Location {
                pack,
                piece,
                number,
                bytes: found.bytes,
                is_doubled: found.is_doubled,
            })
        })
    }

    /// The copies of a piece that are not known to be lost.
    pub(crate) fn copies(&self, id: &Id) -> impl Iterator<Item = Location> {
        self.locations(id).filter(|location| {
            self.packs.get(location.pack).is_some_and(|pack| {
                !self.lost_packs.contains(&pack.name)
                    && !self.lost.contains(&(pack.name, location.piece))
            })
        })
    }

    pub(crate) fn mark_lost(&mut self, pack: PackName, piece: usize) {
        self.lost.insert((pack, piece));
    }

    /// Marks all pieces of a pack as lost.
    pub(crate) fn mark_pack_lost(&mut self, position: usize) {
        let name = self.packs.get(position).map(|pack| pack.name);
        self.lost_packs.extend(name);
    }
}

/// IDs are hashes, so their first bytes are evenly distributed.
fn prefix_of(&[a, b, c, d, ..]: &Id) -> u32 {
    u32::from_le_bytes([a, b, c, d])
}
