//! Finds the packs that have a piece. Memory holds only a fingerprint of each piece. The piece list
//! of the pack confirms a match, so a fingerprint alone never makes a piece count as stored.

mod cache;
mod fingerprints;
mod loading;
mod summaries;
mod writing;

use crate::files::{Files, INDEX, marker_of};
use crate::packs::{Pack, PackName, PackSummary, Piece};
use crate::secret::{Format, Id};
use crate::{Failure, Result};
use cache::ListCache;
use fingerprints::{Fingerprint, Fingerprints, PACKS_MAX};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// After the lists of this many consecutive packs, the next ones come from their index file, which
/// needs fewer requests.
const READ_AHEAD_AFTER_PACKS: usize = 4;

pub(crate) type PieceList = Arc<[Piece]>;

/// The two kinds of pieces. Their fingerprints are stored apart, so that a backup that looks up no
/// block reads nothing for each block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// Lists of objects and parts of records, which are stored in two packs.
    Doubled,
    /// Blocks.
    Single,
}

impl Class {
    pub(crate) const ALL: [Self; 2] = [Self::Doubled, Self::Single];

    pub(crate) fn of(piece: &Piece) -> Self {
        match piece.is_doubled {
            true => Self::Doubled,
            false => Self::Single,
        }
    }
}

/// The location of one copy of a piece.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Location {
    /// The position of its pack in the index.
    pub(crate) pack: usize,
    pub(crate) offset: u64,
    pub(crate) bytes: u32,
}

impl Location {
    /// The pieces in the list of the pack at this position, with their locations.
    pub(crate) fn all(pack: usize, list: &[Piece]) -> impl Iterator<Item = (&Piece, Self)> {
        let mut end = 0;
        list.iter().map(move |piece| {
            let (offset, bytes) = (end, piece.bytes);
            end += u64::from(bytes);
            (
                piece,
                Self {
                    pack,
                    offset,
                    bytes,
                },
            )
        })
    }
}

struct Entry {
    pack: PackSummary,
    /// The index file that lists the pack. `None` while it is in [`Index::unindexed`].
    file: Option<Arc<str>>,
}

pub(crate) struct Index {
    /// The packs by position. A position is never reused, because fingerprints refer to it.
    entries: Vec<Option<Entry>>,
    positions: HashMap<PackName, usize>,
    doubled: Fingerprints,
    /// Read when the first block is looked up.
    single: Option<Fingerprints>,
    /// The lists that have yet to be written to an index file.
    unindexed: BTreeMap<usize, PieceList>,
    cache: ListCache,
    /// The positions of the latest consecutive packs whose lists were read.
    read_run: std::ops::Range<usize>,
    /// The copies that are known to be damaged, by pack and offset.
    lost: HashSet<(usize, u64)>,
    /// The packs that are known to be missing or unreadable.
    lost_packs: HashSet<usize>,
    /// Index files to replace: those of release 0.2, which can be of any size, and those that
    /// repeat a pack of another file.
    outdated_files: HashSet<String>,
    /// Index files with no intact copy.
    unreadable_files: Vec<String>,
    /// Packs whose contents are unknown: no index file lists them, and their own piece list is
    /// unreadable.
    pub(crate) unknown_packs: Vec<String>,
}

impl Index {
    /// All packs, with their positions.
    pub(crate) fn packs(&self) -> impl Iterator<Item = (usize, PackSummary)> {
        let entries = self.entries.iter().enumerate();
        entries.filter_map(|(position, entry)| Some((position, entry.as_ref()?.pack)))
    }

    pub(crate) fn pack(&self, position: usize) -> Option<PackSummary> {
        self.entry(position).map(|entry| entry.pack)
    }

    fn entry(&self, position: usize) -> Option<&Entry> {
        self.entries.get(position)?.as_ref()
    }

    /// The number of pieces in all packs.
    pub(crate) fn count(&self) -> usize {
        self.packs().map(|(_, pack)| pack.pieces).sum()
    }

    /// Adds a pack that no index file lists yet, unless it is known.
    pub(crate) fn add(&mut self, pack: Pack) -> Result<()> {
        let doubled = summaries::fingerprints(&pack.pieces, Class::Doubled);
        if let Some(position) = self.add_entry(pack.summary(), &doubled, None)? {
            if let Some(single) = &mut self.single {
                single.add(
                    position,
                    &summaries::fingerprints(&pack.pieces, Class::Single),
                );
            }
            self.unindexed.insert(position, pack.pieces.into());
        }
        Ok(())
    }

    /// Returns the position of the pack; `None` if it is already known.
    fn add_entry(
        &mut self,
        pack: PackSummary,
        doubled: &[Fingerprint],
        file: Option<Arc<str>>,
    ) -> Result<Option<usize>> {
        let position = self.entries.len();
        if self.positions.contains_key(&pack.name) {
            return Ok(None);
        }
        if position >= PACKS_MAX {
            let message = format!("the target has {PACKS_MAX} packs; choose another target");
            return Err(Failure(message));
        }
        self.positions.insert(pack.name, position);
        self.doubled.add(position, doubled);
        self.entries.push(Some(Entry { pack, file }));
        Ok(Some(position))
    }

    /// The copies of a piece in one class that are not known to be lost.
    pub(crate) fn copies(&mut self, files: &Files, id: &Id, class: Class) -> Result<Vec<Location>> {
        let candidates = match class {
            Class::Doubled => self.doubled.candidates(id),
            Class::Single => self.single_fingerprints(files)?.candidates(id),
        };
        let mut copies = Vec::new();
        for position in candidates {
            if !self.lost_packs.contains(&position)
                && let Some(list) = self.list(files, position)?
            {
                let found = Location::all(position, &list)
                    .find(|(piece, _)| piece.id == *id && Class::of(piece) == class);
                copies.extend(found.map(|(_, location)| location));
            }
        }
        copies.retain(|copy| !self.is_lost(copy));
        Ok(copies)
    }

    fn single_fingerprints(&mut self, files: &Files) -> Result<&Fingerprints> {
        let table = match self.single.take() {
            Some(table) => table,
            None => self.load_single_fingerprints(files)?,
        };
        Ok(self.single.insert(table))
    }

    /// The piece list of a pack, from the pack's end or from its index file. `None` if the pack has
    /// been removed, or both are unreadable.
    pub(crate) fn list(&mut self, files: &Files, position: usize) -> Result<Option<PieceList>> {
        let Some(pack) = self.pack(position) else {
            return Ok(None);
        };
        let pending = self.unindexed.get(&position).cloned();
        if let Some(list) = pending.or_else(|| self.cache.get(position)) {
            return Ok(Some(list));
        }
        if position != self.read_run.end {
            self.read_run.start = position;
        }
        self.read_run.end = position + 1;
        let is_found =
            match self.read_run.len() > READ_AHEAD_AFTER_PACKS || files.is_damaged(&pack.file()) {
                true => {
                    self.read_index_file(files, position)? || self.read_own_list(files, position)?
                }
                false => {
                    self.read_own_list(files, position)? || self.read_index_file(files, position)?
                }
            };
        if !is_found {
            self.mark_pack_lost(position);
        }
        Ok(self.cache.get(position))
    }

    /// Caches the list at the end of a pack. Returns whether it is readable.
    fn read_own_list(&mut self, files: &Files, position: usize) -> Result<bool> {
        let has_list = |pack: &PackSummary| {
            pack.format == Format::Second && !self.lost_packs.contains(&position)
        };
        let Some(pack) = self.pack(position).filter(has_list) else {
            return Ok(false);
        };
        let Some(pieces) = pack.read_pieces(files)? else {
            files.note_damage(&pack.file(), "is damaged");
            return Ok(false);
        };
        self.cache.insert([(position, pieces.into())]);
        Ok(true)
    }

    /// Caches all lists in the index file of a pack. Returns whether it is readable.
    fn read_index_file(&mut self, files: &Files, position: usize) -> Result<bool> {
        let Some(name) = self.entry(position).and_then(|entry| entry.file.as_ref()) else {
            return Ok(false);
        };
        let Some((_, packs)) = summaries::read_packs(files, name)? else {
            return Ok(false);
        };
        let lists: BTreeMap<usize, PieceList> = packs
            .into_iter()
            .filter_map(|pack| Some((*self.positions.get(&pack.name)?, pack.pieces.into())))
            .collect();
        while lists.contains_key(&self.read_run.end) {
            self.read_run.end += 1;
        }
        self.cache.insert(lists);
        Ok(true)
    }

    /// The index files that are in use, with the positions of their packs.
    fn packs_by_file(&self) -> BTreeMap<Arc<str>, Vec<usize>> {
        let mut by_file: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (position, entry) in self.entries.iter().enumerate() {
            if let Some(name) = entry.as_ref().and_then(|entry| entry.file.clone()) {
                by_file.entry(name).or_default().push(position);
            }
        }
        by_file
    }

    pub(crate) fn is_lost(&self, copy: &Location) -> bool {
        self.lost_packs.contains(&copy.pack) || self.lost.contains(&(copy.pack, copy.offset))
    }

    /// A number that grows whenever a copy or a pack is marked as lost.
    pub(crate) fn count_losses(&self) -> usize {
        self.lost.len() + self.lost_packs.len()
    }

    pub(crate) fn mark_lost(&mut self, copy: &Location) {
        self.lost.insert((copy.pack, copy.offset));
    }

    /// Marks all pieces of a pack as lost.
    pub(crate) fn mark_pack_lost(&mut self, position: usize) {
        self.lost_packs.insert(position);
    }

    /// The markers of the packs and index files that are known to be damaged.
    pub(crate) fn damage_markers(&self, files: &Files) -> Vec<String> {
        let packs = self.packs().map(|(_, pack)| pack.file());
        let mut names = files.names(INDEX);
        names.retain(|name| summaries::is_damaged(files, name));
        names.extend(packs.filter(|name| files.is_damaged(name)));
        names.iter().map(|name| marker_of(name)).collect()
    }
}
