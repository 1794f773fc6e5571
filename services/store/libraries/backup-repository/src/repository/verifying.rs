//! Finds damage in packs, and leaves markers for the next backup.

use super::{Repository, WINDOW_BYTES};
use crate::Result;
use crate::files::{DAMAGED, list_repository_files};
use crate::packs::{Pack, name_of};
use crate::secret::random;
use crate::storage::Storage;

/// The number of bytes that each backup verifies in a bucket, where downloads cost money.
const BUCKET_SAMPLE_BYTES: u64 = 256 << 20;
/// The number of bytes that each backup verifies in a directory, or 1/[`SAMPLE_DIVISOR`] of the
/// total if that is more.
const DIRECTORY_SAMPLE_BYTES: u64 = 1 << 30;
const SAMPLE_DIVISOR: u64 = 30;

impl Repository {
    /// Verifies every pack. Returns the number of pieces.
    pub(crate) fn verify_all(&mut self, mut progress: impl FnMut(u64)) -> Result<u64> {
        for position in 0..self.index.packs().len() {
            progress(self.verify(position)?);
        }
        let pieces = self.index.packs().iter().map(|pack| pack.pieces.len());
        Ok(pieces.sum::<usize>() as u64)
    }

    /// Marks the packs in which this command has found damage, so that the next backup verifies
    /// them. Returns whether all markers were written.
    pub(crate) fn mark_damaged_packs(&self) -> bool {
        let packs = self.index.packs().iter();
        let mut damaged = packs.filter(|pack| self.files.is_damaged(&pack.file()));
        damaged.all(|pack| self.files.storage.write(&marker_of(pack), &[]).is_ok())
    }

    /// Verifies the packs that are marked or have a wrong size, plus a random contiguous sample of
    /// the rest.
    pub(super) fn verify_sample(&mut self) -> Result<()> {
        let markers = list_repository_files(&self.files.storage, DAMAGED)?;
        let total: u64 = self.index.packs().iter().map(|pack| pack.bytes).sum();
        let mut budget = match self.files.storage {
            Storage::Directory(_) => DIRECTORY_SAMPLE_BYTES.max(total / SAMPLE_DIVISOR),
            Storage::Bucket(_) => BUCKET_SAMPLE_BYTES,
        };
        let count = self.index.packs().len();
        let start = u32::from_le_bytes(random()?) as usize % count.max(1);
        for position in (start..count).chain(0..start) {
            let is_suspect = self.index.packs().get(position).is_some_and(|pack| {
                markers.contains_key(&marker_of(pack)) || self.files.is_damaged(&pack.file())
            });
            if is_suspect || budget > 0 {
                budget = budget.saturating_sub(self.verify(position)?);
            }
        }
        self.mark_damaged_packs();
        Ok(())
    }

    /// Checks a pack's hash against its name, and on a mismatch finds the lost pieces. Returns the
    /// size of the pack.
    fn verify(&mut self, position: usize) -> Result<u64> {
        let Some(pack) = self.index.packs().get(position).cloned() else {
            return Ok(0);
        };
        let bytes = self.files.read_part(&pack.file(), 0, pack.bytes)?;
        // Check the length too, because a salvaged index may have it wrong.
        if bytes
            .is_some_and(|bytes| bytes.len() as u64 == pack.bytes && name_of(&bytes) == pack.name)
        {
            return Ok(pack.bytes);
        }
        self.files.note_damage(&pack.file(), "is damaged");
        for piece in &pack.pieces {
            let copy = self
                .index
                .copies(&piece.id)
                .find(|copy| copy.pack == position);
            if let Some(copy) = copy {
                self.read_copy(&piece.id, copy, WINDOW_BYTES)?;
            }
        }
        Ok(pack.bytes)
    }
}

pub(super) fn marker_of(pack: &Pack) -> String {
    format!("{DAMAGED}/{}", hex::encode(pack.name))
}
