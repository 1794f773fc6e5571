//! The in-memory index from pieces to packs.

use crate::packs::{Pack, PackName};
use crate::secret::Id;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

/// The location of one copy of a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Location {
    /// The position of its pack in [`Index::packs`].
    pub(crate) pack: usize,
    pub(crate) offset: u64,
    pub(crate) bytes: u32,
    pub(crate) is_doubled: bool,
}

#[derive(Default)]
pub(crate) struct Index {
    packs: Vec<Pack>,
    names: HashSet<PackName>,
    first: HashMap<Id, Location>,
    /// Additional copies. Separate from `first`, because few pieces have several copies.
    others: HashMap<Id, Vec<Location>>,
    /// The copies that are known to be damaged or missing, by pack and offset.
    lost: HashSet<(PackName, u64)>,
}

impl Index {
    pub(crate) fn packs(&self) -> &[Pack] {
        &self.packs
    }

    /// Adds a pack, unless it is already indexed.
    pub(crate) fn add(&mut self, pack: Pack) {
        if !self.names.insert(pack.name) {
            return;
        }
        for (offset, piece) in pack.layout() {
            let location = Location {
                pack: self.packs.len(),
                offset,
                bytes: piece.bytes,
                is_doubled: piece.is_doubled,
            };
            match self.first.entry(piece.id) {
                Entry::Vacant(entry) => drop(entry.insert(location)),
                Entry::Occupied(_) => self.others.entry(piece.id).or_default().push(location),
            }
        }
        self.packs.push(pack);
    }

    /// Removes the packs at these positions. The remaining packs are renumbered.
    pub(crate) fn remove(&mut self, positions: &HashSet<usize>) {
        let Self { packs, lost, .. } = std::mem::take(self);
        self.lost = lost;
        for (position, pack) in packs.into_iter().enumerate() {
            if !positions.contains(&position) {
                self.add(pack);
            }
        }
    }

    /// All copies of a piece, lost ones included.
    pub(crate) fn locations(&self, id: &Id) -> impl Iterator<Item = Location> {
        let others = self.others.get(id).into_iter().flatten();
        self.first.get(id).into_iter().chain(others).copied()
    }

    /// The copies of a piece that are not known to be lost.
    pub(crate) fn copies(&self, id: &Id) -> impl Iterator<Item = Location> {
        self.locations(id).filter(|location| {
            let pack = self.packs.get(location.pack);
            pack.is_some_and(|pack| !self.lost.contains(&(pack.name, location.offset)))
        })
    }

    pub(crate) fn mark_lost(&mut self, pack: PackName, offset: u64) {
        self.lost.insert((pack, offset));
    }

    /// Marks all pieces of a pack as lost.
    pub(crate) fn mark_pack_lost(&mut self, position: usize) {
        if let Some(pack) = self.packs.get(position) {
            let offsets = pack.layout().map(|(offset, _)| (pack.name, offset));
            self.lost.extend(offsets);
        }
    }
}
