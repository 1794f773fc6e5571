//! Removes backups, the packs that no backup needs, and damaged packs that have been replaced.

use super::Repository;
use super::verifying::marker_of;
use crate::Result;
use crate::files::{BACKUPS, DAMAGED, INDEX, list_repository_files};
use crate::packs::Piece;
use crate::secret::Id;
use std::collections::HashSet;

/// The pieces that backups refer to. Valid until packs are removed.
pub(crate) struct Needed {
    /// By the number of a piece's first copy. Pieces that are added later count as needed.
    flags: Vec<bool>,
    /// Whether a needed piece is in no known pack.
    has_unknown: bool,
}

impl Needed {
    /// The empty set.
    pub(crate) fn new(repository: &Repository) -> Self {
        Self {
            flags: vec![false; repository.index.count()],
            has_unknown: false,
        }
    }

    /// Adds a piece. Returns false if it is known to have been added before.
    pub(crate) fn insert(&mut self, repository: &Repository, id: &Id) -> bool {
        let first = repository.index.locations(id).next();
        self.has_unknown |= first.is_none();
        let flag = first.and_then(|first| self.flags.get_mut(first.number));
        flag.is_none_or(|flag| !std::mem::replace(flag, true))
    }

    fn contains(&self, repository: &Repository, id: &Id) -> bool {
        let first = repository.index.locations(id).next();
        first.and_then(|first| self.flags.get(first.number)) != Some(&false)
    }

    /// Whether no needed piece is missing or known to be lost.
    fn is_stored(&self, repository: &Repository) -> bool {
        let pieces = repository.index.packs().iter().flat_map(|one| &one.pieces);
        let mut needed = pieces.zip(&self.flags).filter(|(_, flag)| **flag);
        !self.has_unknown && needed.all(|(piece, _)| repository.has(&piece.id))
    }
}

impl Repository {
    /// Removes the named backups and, if `needed` is given, all pieces that are not in it. Returns
    /// the number of freed bytes; `None` if another command is reading the repository.
    pub(crate) fn prune(
        &mut self,
        names: &[String],
        needed: Option<&Needed>,
    ) -> Result<Option<u64>> {
        let Some(_lock) = self.exclude_readers()? else {
            return Ok(None);
        };
        for name in names {
            self.files.remove(&format!("{BACKUPS}/{name}"))?;
        }
        let Some(needed) = needed else {
            return Ok(Some(0));
        };
        // Keep unknown packs while pieces are missing: such a pack may hold them, and its index may
        // yet be recovered.
        if !self.unknown_packs.is_empty() && needed.is_stored(self) {
            for file in std::mem::take(&mut self.unknown_packs) {
                self.files.storage.remove(&file)?;
                self.files.clear_damage(&file);
            }
        }
        self.repack(Some(needed)).map(Some)
    }

    /// Replaces damaged packs and index files, unless another command is reading the repository.
    pub(crate) fn replace_damaged(&mut self) -> Result<()> {
        if !self.files.damage().is_empty()
            && let Some(_lock) = self.exclude_readers()?
        {
            self.repack(None)?;
        }
        Ok(())
    }

    /// Moves the needed pieces out of the packs that are damaged or more than half unused, and
    /// removes these packs. A pack is kept if it holds the only copy of a needed piece, even a
    /// damaged one, because the fault may be transient (a bad cable). Returns the number of unused
    /// bytes removed.
    fn repack(&mut self, needed: Option<&Needed>) -> Result<u64> {
        self.finish()?;
        let size =
            |pieces: &[Piece]| -> u64 { pieces.iter().map(|one| u64::from(one.bytes)).sum() };
        let mut candidates = Vec::new();
        for (position, pack) in self.index.packs().iter().enumerate() {
            let (used, all) = (
                size(&self.needed_pieces(position, needed)),
                size(&pack.pieces),
            );
            if used * 2 < all || self.files.is_damaged(&pack.file()) {
                candidates.push((position, pack.file(), all - used));
            }
        }
        let positions = candidates.iter().map(|(position, ..)| *position).collect();
        let (mut removed, mut files, mut freed) = (HashSet::new(), Vec::new(), 0);
        for (position, file, unused) in candidates {
            let mut is_replaced = true;
            for piece in self.needed_pieces(position, needed) {
                is_replaced &= self.move_piece(piece.id, &positions)?;
            }
            if is_replaced {
                removed.insert(position);
                files.push(file);
                freed += unused;
            }
        }
        // Write the new packs, then the index, and only then delete, so that the index is always
        // valid.
        self.write_packs(|writer| !writer.is_empty())?;
        self.index.remove(&removed);
        self.windows.clear();
        self.rewrite_index()?;
        for file in files {
            self.files.storage.remove(&file)?;
            self.files.clear_damage(&file);
        }
        self.update_markers()?;
        Ok(freed)
    }

    /// The needed pieces of the pack at this position; all of them without `needed`.
    fn needed_pieces(&self, position: usize, needed: Option<&Needed>) -> Vec<Piece> {
        let pack = self.index.packs().get(position);
        let pieces = pack.into_iter().flat_map(|pack| &pack.pieces).copied();
        let is_needed = |piece: &Piece| needed.is_none_or(|all| all.contains(self, &piece.id));
        pieces.filter(is_needed).collect()
    }

    /// Copies a piece out of `packs` if necessary. Returns whether a copy now exists elsewhere.
    fn move_piece(&mut self, id: Id, packs: &HashSet<usize>) -> Result<bool> {
        let is_doubled = self.index.locations(&id).any(|copy| copy.is_doubled);
        if self.count_copies(&id, packs) <= usize::from(is_doubled)
            && let Some(bytes) = self.find(&id)?
        {
            self.add_copies(id, &bytes, is_doubled, packs)?;
        }
        Ok(self.count_copies(&id, packs) > 0)
    }

    fn rewrite_index(&mut self) -> Result<()> {
        self.indexed = 0;
        let mut kept: HashSet<String> = self.write_index()?.into_iter().collect();
        if !self.unknown_packs.is_empty() {
            kept.extend(self.unreadable_indexes.iter().cloned());
        }
        self.lock.confirm()?;
        for name in self.files.names(INDEX) {
            if !kept.contains(&name) {
                self.files.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Marks the packs that are still damaged, and removes stale markers.
    fn update_markers(&self) -> Result<()> {
        let mut stale = list_repository_files(&self.files.storage, DAMAGED)?;
        for pack in self.index.packs() {
            if self.files.is_damaged(&pack.file()) {
                stale.remove(&marker_of(pack));
            }
        }
        self.mark_damaged_packs();
        let mut stale = stale.into_keys();
        stale.try_for_each(|marker| self.files.storage.remove(&marker))
    }
}
