//! Divides the versions of a bucket into chunks.

use super::baseline::SavedBucket;
use crate::Result;
use crate::files::encode;
use crate::records::Record;
use crate::repository::Repository;
use crate::secret::Id;
use protocol::metadata::StoredVersion;

/// Chunk boundaries are content-defined, so adding an object changes only one chunk. Above this
/// size, a chunk ends at a key selected by its hash; above [`CHUNK_BYTES_MAX`], at any key.
const CHUNK_BYTES_MIN: usize = 32 * 1024;
const CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// On average, one in this many keys ends a chunk, chosen by its hash.
const KEYS_PER_BOUNDARY: u8 = 64;

/// The chunks of one bucket.
#[derive(Default)]
pub(super) struct Chunks {
    pub(super) ids: Vec<Id>,
    /// The last key of each chunk; after [`Chunks::finish`], of each but the last.
    pub(super) boundaries: Vec<String>,
    pub(super) versions: u64,
    pub(super) bytes: u64,
    open: Vec<Record>,
    open_bytes: usize,
}

impl Chunks {
    /// Starts with the totals of an earlier copy. The caller must [`Chunks::reuse`] each of its
    /// chunks, or [`Chunks::subtract`] the versions in it.
    pub(super) fn based_on(saved: &SavedBucket) -> Self {
        Self {
            versions: saved.copy.versions,
            bytes: saved.copy.bytes,
            ..Self::default()
        }
    }

    /// The chunks of a bucket that has not changed.
    pub(super) fn same_as(saved: &SavedBucket) -> Self {
        Self {
            ids: saved.copy.chunks.clone(),
            boundaries: saved.bookmark.boundaries.clone(),
            ..Self::based_on(saved)
        }
    }

    pub(super) fn is_at_boundary(&self) -> bool {
        self.open.is_empty()
    }

    /// Appends a stored chunk, at a boundary.
    pub(super) fn reuse(&mut self, id: Id, last_key: Option<&str>) {
        self.ids.push(id);
        self.boundaries.extend(last_key.map(String::from));
    }

    pub(super) fn subtract(&mut self, version: &StoredVersion) {
        self.versions = self.versions.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(object_bytes(version));
    }

    /// Appends a version, after the records of its parts.
    pub(super) fn push(
        &mut self,
        repository: &mut Repository,
        parts: Vec<Record>,
        version: StoredVersion,
    ) -> Result<()> {
        self.versions += 1;
        self.bytes += object_bytes(&version);
        let is_boundary = blake3::hash(version.key.as_bytes()).as_bytes().first()
            < Some(&(u8::MAX / KEYS_PER_BOUNDARY));
        for record in parts.into_iter().chain([Record::Version(version)]) {
            self.open_bytes += encode(&record)?.len();
            self.open.push(record);
        }
        if self.open_bytes > CHUNK_BYTES_MAX || is_boundary && self.open_bytes > CHUNK_BYTES_MIN {
            self.store_chunk(repository)?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self, repository: &mut Repository) -> Result<Self> {
        self.store_chunk(repository)?;
        self.boundaries.truncate(self.ids.len().saturating_sub(1));
        Ok(self)
    }

    fn store_chunk(&mut self, repository: &mut Repository) -> Result<()> {
        let records = std::mem::take(&mut self.open);
        self.open_bytes = 0;
        if let Some(Record::Version(last)) = records.last() {
            let bytes = encode(&records)?;
            let id = repository.id_of(&bytes);
            // Store chunks twice: losing one would lose many objects and their names.
            repository.add_redundant(id, &bytes)?;
            self.reuse(id, Some(&last.key));
        }
        Ok(())
    }
}

pub(super) fn object_bytes(version: &StoredVersion) -> u64 {
    version.object.as_ref().map_or(0, |object| object.size)
}
