//! Finds damage in packs and in the index, and leaves markers for the next backup.

use super::{Repository, WINDOW_BYTES};
use crate::Result;
use crate::files::{Markers, marker_of};
use crate::index::{Index, Location};
use crate::packs::{PackSummary, name_of};
use crate::storage::Storage;

/// The number of bytes that each backup verifies in a bucket, where downloads cost money.
const BUCKET_SAMPLE_BYTES: u64 = 256 << 20;
/// The number of bytes that each backup verifies in a directory, or 1/[`SAMPLE_DIVISOR`] of the
/// total if that is more.
const DIRECTORY_SAMPLE_BYTES: u64 = 1 << 30;
const SAMPLE_DIVISOR: u64 = 30;

impl Repository {
    /// Verifies the index and every pack. Returns the number of pieces.
    pub(crate) fn verify_all(&mut self, mut progress: impl FnMut(u64)) -> Result<u64> {
        Index::verify_files(&self.files)?;
        for (position, pack) in Vec::from_iter(self.index.packs()) {
            self.verify(position, pack)?;
            progress(pack.bytes);
        }
        Ok(self.index.count() as u64)
    }

    /// Marks the packs and index files in which this command has found damage, so that the next
    /// backup verifies them. Returns whether all markers were written.
    pub(crate) fn mark_damaged_files(&self) -> bool {
        let mut markers = self.index.damage_markers(&self.files).into_iter();
        markers.all(|marker| self.files.storage.write(&marker, &[]).is_ok())
    }

    /// Verifies the packs that are marked or have a wrong size, plus a random contiguous sample of
    /// the rest.
    pub(super) fn verify_sample(&mut self, markers: &Markers) -> Result<()> {
        let mut packs = Vec::from_iter(self.index.packs());
        let total: u64 = packs.iter().map(|(_, pack)| pack.bytes).sum();
        let mut budget = match self.files.storage {
            Storage::Directory(_) => DIRECTORY_SAMPLE_BYTES.max(total / SAMPLE_DIVISOR),
            Storage::Bucket(_) => BUCKET_SAMPLE_BYTES,
        };
        let start = u32::from_le_bytes(runtime::random()) as usize % packs.len().max(1);
        packs.rotate_left(start);
        for (position, pack) in packs {
            let file = pack.file();
            if budget > 0 || markers.contains_key(&marker_of(&file)) || self.files.is_damaged(&file)
            {
                self.verify(position, pack)?;
                budget = budget.saturating_sub(pack.bytes);
            }
        }
        Ok(())
    }

    /// The packs in which this command has found damage, with their positions.
    pub(super) fn damaged_packs(&self) -> Vec<(usize, PackSummary)> {
        let is_damaged = |(_, pack): &(usize, PackSummary)| self.files.is_damaged(&pack.file());
        self.index.packs().filter(is_damaged).collect()
    }

    /// Finds the lost pieces of the damaged packs, and marks these for the next backup.
    pub(super) fn verify_damaged(&mut self) -> Result<()> {
        for (position, pack) in self.damaged_packs() {
            self.verify(position, pack)?;
        }
        self.mark_damaged_files();
        Ok(())
    }

    /// Checks a pack's hash against its name, and on a mismatch finds the lost pieces.
    fn verify(&mut self, position: usize, pack: PackSummary) -> Result<()> {
        let bytes = self.files.read_part(&pack.file(), 0, pack.bytes)?;
        // Check the length too, because a salvaged index may have it wrong.
        if bytes
            .is_some_and(|bytes| bytes.len() as u64 == pack.bytes && name_of(&bytes) == pack.name)
        {
            return Ok(());
        }
        self.files.note_damage(&pack.file(), "is damaged");
        let list = self.index.list(&self.files, position)?.unwrap_or_default();
        for (piece, copy) in Location::all(position, &list) {
            if !self.index.is_lost(&copy) {
                self.read_copy(&piece.id, copy, WINDOW_BYTES)?;
            }
        }
        Ok(())
    }
}
