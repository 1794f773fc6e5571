//! Removes backups, the packs that no backup needs, and damaged packs that have been replaced.

use super::Repository;
use super::verifying::marker_of;
use crate::Result;
use crate::files::{BACKUPS, DAMAGED, INDEX, list_repository_files};
use crate::packs::Pack;
use crate::secret::Id;
use std::collections::HashSet;

impl Repository {
    /// Removes the named backups and, if `needed` is given, all pieces that are not in it. Returns
    /// the number of freed bytes; `None` if another command is reading the repository.
    pub(crate) fn prune(
        &mut self,
        names: &[String],
        needed: Option<&HashSet<Id>>,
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
        if needed.iter().all(|id| self.has(id)) {
            for file in std::mem::take(&mut self.unknown_packs) {
                self.files.storage.remove(&file)?;
                self.files.clear_damage(&file);
            }
        }
        self.repack(|id| needed.contains(id)).map(Some)
    }

    /// Replaces damaged packs and index files, unless another command is reading the repository.
    pub(crate) fn replace_damaged(&mut self) -> Result<()> {
        if !self.files.damage().is_empty()
            && let Some(_lock) = self.exclude_readers()?
        {
            self.repack(|_| true)?;
        }
        Ok(())
    }

    /// Moves the needed pieces out of the packs that are damaged or more than half unused, and
    /// removes these packs. A pack is kept if it holds the only copy of a needed piece, even a
    /// damaged one, because the fault may be transient (a bad cable). Returns the number of unused
    /// bytes removed.
    fn repack(&mut self, is_needed: impl Fn(&Id) -> bool) -> Result<u64> {
        self.finish()?;
        let used = |pack: &Pack| -> u64 {
            let needed = pack.pieces.iter().filter(|piece| is_needed(&piece.id));
            needed.map(|piece| u64::from(piece.bytes)).sum()
        };
        let all =
            |pack: &Pack| -> u64 { pack.pieces.iter().map(|piece| u64::from(piece.bytes)).sum() };
        let packs = self.index.packs().iter().enumerate();
        let candidates: Vec<(usize, Pack)> = packs
            .filter(|(_, pack)| used(pack) * 2 < all(pack) || self.files.is_damaged(&pack.file()))
            .map(|(position, pack)| (position, pack.clone()))
            .collect();
        let positions = candidates.iter().map(|(position, _)| *position).collect();
        let (mut removed, mut files, mut freed) = (HashSet::new(), Vec::new(), 0);
        for (position, pack) in &candidates {
            let mut is_replaced = true;
            for piece in pack.pieces.iter().filter(|piece| is_needed(&piece.id)) {
                is_replaced &= self.move_piece(piece.id, &positions)?;
            }
            if is_replaced {
                removed.insert(*position);
                files.push(pack.file());
                freed += all(pack) - used(pack);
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
