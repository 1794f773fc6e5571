//! Removes backups, the packs that no backup needs, and damaged packs that have been replaced.

use super::Repository;
use crate::Result;
use crate::files::{BACKUPS, DAMAGED, list_repository_files};
use crate::index::Class;
use crate::packs::Piece;
use crate::secret::Id;
use std::collections::HashSet;

/// The size of [`Needed`]. With it, one unused piece in 1,700 counts as needed.
const BITS_PER_PIECE: u64 = 16;
const BITS_MIN: u64 = 1 << 20;
const BITS_MAX: u64 = 1 << 32;

/// The pieces that backups refer to, as a Bloom filter: it contains all of them, and a few others.
pub(crate) struct Needed {
    bits: Vec<u8>,
    /// The pieces of damaged packs that are not needed. A false match would keep such a pack forever.
    unneeded: HashSet<Id>,
    /// Whether a needed piece is missing. Tracked only if there are unknown packs.
    has_missing: bool,
    /// The index's count of losses at the start.
    losses: usize,
}

impl Needed {
    /// The empty set.
    pub(crate) fn new(repository: &mut Repository) -> Result<Self> {
        let mut unneeded = HashSet::new();
        for (position, _) in repository.damaged_packs() {
            let list = repository.index.list(&repository.files, position)?;
            unneeded.extend(list.unwrap_or_default().iter().map(|piece| piece.id));
        }
        let bits = repository.index.count() as u64 * BITS_PER_PIECE;
        Ok(Self {
            unneeded,
            bits: vec![0; (bits.clamp(BITS_MIN, BITS_MAX) / 8) as usize],
            has_missing: false,
            losses: repository.index.count_losses(),
        })
    }

    pub(crate) fn insert(&mut self, repository: &mut Repository, id: &Id) -> Result<()> {
        self.unneeded.remove(id);
        for (position, mask) in bits_of(id, self.bits.len()) {
            if let Some(byte) = self.bits.get_mut(position) {
                *byte |= mask;
            }
        }
        if !repository.index.unknown_packs.is_empty() && !self.has_missing {
            self.has_missing = !repository.has(id)?;
        }
        Ok(())
    }

    fn contains(&self, id: &Id) -> bool {
        !self.unneeded.contains(id)
            && bits_of(id, self.bits.len())
                .all(|(position, mask)| self.bits.get(position).is_none_or(|byte| byte & mask != 0))
    }

    /// Whether no needed piece was missing, and none has been lost since.
    fn is_stored(&self, repository: &Repository) -> bool {
        !self.has_missing && self.losses == repository.index.count_losses()
    }
}

/// The bytes and masks of an ID in a filter of `bytes`. The ID is a hash, so each of its eight
/// words selects a bit.
fn bits_of(id: &Id, bytes: usize) -> impl Iterator<Item = (usize, u8)> {
    id.as_chunks().0.iter().map(move |word| {
        let bit = (u64::from(u32::from_le_bytes(*word)) * (bytes as u64 * 8)) >> 32;
        ((bit / 8) as usize, 1 << (bit % 8))
    })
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
            self.lock.confirm_if_due()?;
            self.files.remove(&format!("{BACKUPS}/{name}"))?;
        }
        let Some(needed) = needed else {
            return Ok(Some(0));
        };
        // Keep unknown packs while pieces are missing: such a pack may hold them, and its index may
        // yet be recovered.
        if needed.is_stored(self) {
            for file in std::mem::take(&mut self.index.unknown_packs) {
                self.lock.confirm_if_due()?;
                self.files.storage.remove(&file)?;
                self.files.clear_damage(&file);
            }
        }
        self.repack(Some(needed)).map(Some)
    }

    /// Replaces damaged packs, and damaged or outdated index files. While another command is reading
    /// the repository, it only finds the lost pieces.
    pub(crate) fn replace_damaged(&mut self) -> Result<()> {
        if self.files.damage().is_empty() && !self.index.has_outdated_files() {
            return Ok(());
        }
        match self.exclude_readers()? {
            Some(_lock) => self.repack(None).map(drop),
            None => self.verify_damaged(),
        }
    }

    /// Moves the needed pieces out of the packs that are damaged or more than half unused, and
    /// removes these packs. A pack is kept if it holds the only copy of a needed piece, even a
    /// damaged one, because the fault may be transient (a bad cable). Returns the number of unused
    /// bytes removed.
    fn repack(&mut self, needed: Option<&Needed>) -> Result<u64> {
        self.finish()?;
        let is_needed = |piece: &&Piece| needed.is_none_or(|all| all.contains(&piece.id));
        let size = |piece: &Piece| u64::from(piece.bytes);
        let mut candidates = Vec::new();
        let packs = match needed {
            Some(_) => Vec::from_iter(self.index.packs()),
            None => self.damaged_packs(),
        };
        for (position, pack) in packs {
            let Some(list) = self.index.list(&self.files, position)? else {
                continue;
            };
            let all: u64 = list.iter().map(size).sum();
            let used: u64 = list.iter().filter(is_needed).map(size).sum();
            if used * 2 < all || self.files.is_damaged(&pack.file()) {
                candidates.push((position, pack.file(), all - used));
            }
        }
        let positions = candidates.iter().map(|(position, ..)| *position).collect();
        let (mut removed, mut files, mut freed) = (HashSet::new(), Vec::new(), 0);
        for (position, file, unused) in candidates {
            let Some(list) = self.index.list(&self.files, position)? else {
                continue;
            };
            let mut is_replaced = true;
            for piece in list.iter().filter(is_needed) {
                is_replaced &= self.move_piece(piece, &positions)?;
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
        self.lock.confirm_if_due()?;
        self.index.rewrite(&mut self.files, &removed)?;
        self.lock.confirm()?;
        for name in self.index.unused_files(&self.files) {
            self.lock.confirm_if_due()?;
            self.files.remove(&name)?;
        }
        for file in files {
            self.lock.confirm_if_due()?;
            self.files.storage.remove(&file)?;
            self.files.clear_damage(&file);
        }
        self.update_markers()?;
        Ok(freed)
    }

    /// Copies a piece out of `packs` if necessary. Returns whether a copy now exists elsewhere.
    fn move_piece(&mut self, piece: &Piece, packs: &HashSet<usize>) -> Result<bool> {
        // A list in a pack of release 0.2 is marked as doubled only in its later copies.
        let doubled = self.index.copies(&self.files, &piece.id, Class::Doubled)?;
        let class = match doubled.is_empty() {
            true => Class::of(piece),
            false => Class::Doubled,
        };
        if self.count_missing_copies(&piece.id, class, packs)? > 0
            && let Some(bytes) = self.find(&piece.id)?
        {
            self.add_copies(piece.id, &bytes, class, packs)?;
        }
        Ok(self.count_missing_copies(&piece.id, Class::Single, packs)? == 0)
    }

    /// Marks the files that are still damaged, and removes stale markers.
    fn update_markers(&self) -> Result<()> {
        let mut stale = list_repository_files(&self.files.storage, DAMAGED)?;
        for marker in self.index.damage_markers(&self.files) {
            stale.remove(&marker);
        }
        self.mark_damaged_files();
        let mut stale = stale.into_keys();
        stale.try_for_each(|marker| self.files.storage.remove(&marker))
    }
}
