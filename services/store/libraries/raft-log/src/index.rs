//! The index of the log entries, shared by the writer thread and the reading thread.

use crate::Error;
use crate::entries::{Entries, EntryLocation};
use crate::files::File;
use crate::record::{self, Kind};
use crate::segment_name;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(crate) struct Index<F> {
    pub(crate) entries: BTreeMap<u16, Entries>,
    pub(crate) files: BTreeMap<u64, Arc<F>>,
}

pub(crate) type Shared<F> = Arc<Mutex<Index<F>>>;

pub(crate) fn lock<F>(shared: &Shared<F>) -> MutexGuard<'_, Index<F>> {
    // A panic aborts the process, so no thread sees a half-finished change.
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<F: File> Index<F> {
    /// Reads and verifies an entry.
    pub(crate) fn read(
        &self,
        shard: u16,
        index: u64,
        location: &EntryLocation,
    ) -> Result<Vec<u8>, Error> {
        let damaged = || Error::Corrupt(segment_name(location.segment));
        let file = self.files.get(&location.segment).ok_or_else(damaged)?;
        let mut bytes = file.read(location.at.into(), location.length())?;
        let found = record::decode(&bytes).ok_or_else(damaged)?;
        let (found_index, entry) = record::split_index(found.payload).ok_or_else(damaged)?;
        let header = found.header;
        if (header.kind, header.shard, found_index) != (Kind::Entry, shard, index) {
            return Err(damaged());
        }
        let (start, length) = (record::HEADER_BYTES + 8, entry.len());
        bytes.truncate(start + length);
        bytes.drain(..start);
        Ok(bytes)
    }
}

/// Reads durable entries from any thread.
pub struct Reader<F> {
    pub(crate) shared: Shared<F>,
}

impl<F> Clone for Reader<F> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
        }
    }
}

impl<F: File> Reader<F> {
    /// Reads a shard's entries with an index from `from` up to, but not including, `to`: as many as
    /// fit into `bytes_max`, but at least one. The flag is true if no entry was left out.
    pub fn entries(
        &self,
        shard: u16,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<(Vec<Vec<u8>>, bool), Error> {
        // The lock is held during the reads, because a segment could be reused in the meantime.
        let index = lock(&self.shared);
        let (mut found, mut bytes) = (Vec::new(), 0);
        let entries = index.entries.get(&shard).into_iter();
        let entries = entries.flat_map(|entries| entries.iter_from(from));
        for (number, location) in entries.take_while(|(number, _)| *number < to) {
            bytes += location.length();
            if bytes > bytes_max && !found.is_empty() {
                return Ok((found, false));
            }
            found.push(index.read(shard, number, &location)?);
        }
        Ok((found, true))
    }

    /// Reads one entry, if it exists.
    pub fn entry(&self, shard: u16, index: u64) -> Result<Option<Vec<u8>>, Error> {
        let (mut found, _) = self.entries(shard, index, index.saturating_add(1), usize::MAX)?;
        Ok(found.pop())
    }

    /// The index up to which a shard must be purged so that its entries take at most `bytes_max`
    /// bytes, and are all in the newest `segments_max` segments. `None` if that is so already.
    pub fn excess(&self, shard: u16, bytes_max: u64, segments_max: u64) -> Option<u64> {
        let index = lock(&self.shared);
        let (newest, _) = index.files.last_key_value()?;
        let mut bytes = 0;
        let excess = index.entries.get(&shard)?.iter().rfind(|(_, location)| {
            bytes += location.length() as u64;
            bytes > bytes_max || newest.saturating_sub(location.segment) >= segments_max
        });
        excess.map(|(number, _)| number)
    }

    /// How many entries of a shard the log holds.
    pub fn count(&self, shard: u16) -> usize {
        lock(&self.shared)
            .entries
            .get(&shard)
            .map_or(0, |entries| entries.iter().count())
    }
}
