//! Stores pieces of data by ID, compressed and encrypted. Pieces are stored in packs of several
//! megabytes, so that a million small objects need few files. `docs/internals/backups.md` lists the
//! files.
//!
//! No single file is essential: the header, index and records are stored twice ([`crate::files`]),
//! a piece can be kept in two packs, and each pack lists its own pieces.

mod pruning;
mod verifying;

pub(crate) use pruning::Needed;

use crate::files::{BACKUPS, Files, INDEX, PACKS, encode, list_repository_files};
use crate::index::{Index, Location};
use crate::locks::{Access, Lock};
use crate::packs::{PIECE_BYTES_MAX, Pack, PackWriter};
use crate::secret::{Format, Id};
use crate::storage::Storage;
use crate::{Failure, Result, with_context};
use serde::Serialize;
use std::collections::{HashSet, VecDeque};

/// An index file is written after this many packs.
const PACKS_PER_INDEX: usize = 64;
/// Small pieces are read together with their neighbours, in aligned windows of this size.
const WINDOW_BYTES: u64 = 4 << 20;
const WINDOWS_MAX: usize = 8;

/// A cached byte range of a pack.
struct Window {
    pack: usize,
    offset: u64,
    bytes: Vec<u8>,
}

/// An open repository. It holds its lock until it is dropped.
pub(crate) struct Repository {
    pub(crate) files: Files,
    index: Index,
    /// The packs before this position are already listed in an index file.
    indexed: usize,
    /// Index files with no intact copy.
    unreadable_indexes: Vec<String>,
    /// Packs whose contents are unknown: no index lists them, and their own piece list is
    /// unreadable.
    unknown_packs: Vec<String>,
    /// The packs being built: one for first copies, one for second copies.
    writers: [PackWriter; 2],
    windows: VecDeque<Window>,
    lock: Lock,
    /// The number of bytes written since the repository was opened.
    pub(crate) written: u64,
    /// The damage that [`Repository::for_writing`] has found.
    pub(crate) found_damage: Vec<String>,
}

impl Repository {
    /// Opens a repository with a read lock, which keeps other commands from removing files.
    pub(crate) fn for_reading(storage: Storage, passphrase: Option<&str>) -> Result<Self> {
        require_repository(&storage)?;
        let lock = Lock::for_reading(&storage);
        Self::load(Files::open(storage, passphrase)?, lock)
    }

    /// Opens or creates a repository as its only writer. It verifies some of the packs, so that
    /// [`Repository::has`] is false for lost pieces.
    pub(crate) fn for_writing(storage: Storage, passphrase: Option<&str>) -> Result<Self> {
        storage.create()?;
        let lock = Lock::for_writing(&storage)?;
        let files = match Files::exist(&storage)? {
            true => Files::open(storage, passphrase)?,
            false => Files::create(storage, passphrase)?,
        };
        let mut repository = Self::load(files, lock)?;
        repository.verify_sample()?;
        repository.found_damage = repository.files.damage();
        repository.files.remove_unfinished()?;
        repository.files.repair()?;
        Ok(repository)
    }

    fn load(mut files: Files, lock: Lock) -> Result<Self> {
        let mut sizes = list_repository_files(&files.storage, PACKS)?;
        files.scale_limit(sizes.values().sum());
        let (mut index, mut unreadable_indexes) = (Index::default(), Vec::new());
        for name in files.names(INDEX) {
            match files.read(&name)? {
                Some((format, content)) => {
                    let packs = Pack::from_index(format, &content).map_err(with_context(&name))?;
                    packs.into_iter().for_each(|pack| index.add(pack));
                }
                None => unreadable_indexes.push(name),
            }
        }
        let indexed = index.packs().len();
        for name in &unreadable_indexes {
            let salvaged = Pack::salvage_index(&files.salvage(name)?.unwrap_or_default());
            let present = salvaged
                .into_iter()
                .filter(|pack| sizes.contains_key(&pack.file()));
            present.for_each(|pack| index.add(pack));
        }
        let mut missing = Vec::new();
        for (position, pack) in index.packs().iter().enumerate() {
            match sizes.remove(&pack.file()) {
                Some(bytes) if bytes == pack.bytes => {}
                Some(_) => files.note_damage(&pack.file(), "is damaged: its size has changed"),
                None => {
                    files.note_damage(&pack.file(), "is missing");
                    missing.push(position);
                }
            }
        }
        missing
            .into_iter()
            .for_each(|pack| index.mark_pack_lost(pack));
        // The remaining packs were left by an interrupted backup, or their index is lost.
        let mut unknown_packs = Vec::new();
        for (file, bytes) in sizes {
            match Pack::from_file(&files, &file, bytes)? {
                Some(pack) => index.add(pack),
                None => unknown_packs.push(file),
            }
        }
        Ok(Self {
            files,
            index,
            indexed,
            unreadable_indexes,
            unknown_packs,
            writers: Default::default(),
            windows: VecDeque::new(),
            lock,
            written: 0,
            found_damage: Vec::new(),
        })
    }

    /// The content-derived ID of a piece.
    pub(crate) fn id_of(&self, bytes: &[u8]) -> Id {
        self.files.secret.id_of(bytes)
    }

    /// Whether the piece has at least one copy that is not marked as lost.
    pub(crate) fn has(&self, id: &Id) -> bool {
        self.count_copies(id, &HashSet::new()) > 0
    }

    /// Whether the piece has two such copies.
    pub(crate) fn has_twice(&self, id: &Id) -> bool {
        self.count_copies(id, &HashSet::new()) > 1
    }

    /// The stored size of the pieces that are kept twice, counted once.
    pub(crate) fn redundant_bytes(&self) -> u64 {
        let pieces = self.index.packs().iter().flat_map(|pack| &pack.pieces);
        let doubled = pieces.filter(|piece| piece.is_doubled);
        doubled.map(|piece| u64::from(piece.bytes)).sum::<u64>() / 2
    }

    fn count_copies(&self, id: &Id, excluded_packs: &HashSet<usize>) -> usize {
        let written = self.index.copies(id);
        let written = written.filter(|copy| !excluded_packs.contains(&copy.pack));
        written.count() + self.writers.iter().filter(|writer| writer.has(id)).count()
    }

    /// Adds a piece, unless it is already stored. It is durable after [`Repository::finish`].
    pub(crate) fn add(&mut self, id: Id, bytes: &[u8]) -> Result<()> {
        self.add_copies(id, bytes, false, &HashSet::new())
    }

    /// Like [`Repository::add`], but stores the piece in two packs.
    pub(crate) fn add_redundant(&mut self, id: Id, bytes: &[u8]) -> Result<()> {
        self.add_copies(id, bytes, true, &HashSet::new())
    }

    /// Adds the missing copies of a piece. Copies in `excluded_packs` do not count.
    fn add_copies(
        &mut self,
        id: Id,
        bytes: &[u8],
        is_doubled: bool,
        excluded_packs: &HashSet<usize>,
    ) -> Result<()> {
        if bytes.len() as u64 > PIECE_BYTES_MAX {
            return Err(Failure(format!(
                "a piece of {} bytes is too large",
                bytes.len()
            )));
        }
        while self.count_copies(&id, excluded_packs) <= usize::from(is_doubled) {
            let sealed = self.files.secret.seal(&id, bytes)?;
            if let Some(writer) = self.writers.iter_mut().find(|writer| !writer.has(&id)) {
                writer.add(id, &sealed, is_doubled);
            }
        }
        self.write_packs(PackWriter::is_full)?;
        if self.index.packs().len() - self.indexed >= PACKS_PER_INDEX {
            self.write_index()?;
        }
        Ok(())
    }

    fn write_packs(&mut self, is_due: impl Fn(&PackWriter) -> bool) -> Result<()> {
        for writer in self.writers.iter_mut().filter(|writer| is_due(writer)) {
            let (pack, bytes) = std::mem::take(writer).finish(&self.files.secret)?;
            self.files.storage.write(&pack.file(), &bytes)?;
            self.written += pack.bytes;
            self.index.add(pack);
        }
        Ok(())
    }

    /// Writes index files for the packs not yet indexed. Returns the names of the new files.
    fn write_index(&mut self) -> Result<Vec<String>> {
        let packs = self.index.packs().get(self.indexed..).unwrap_or_default();
        let mut names = Vec::new();
        for packs in packs.chunks(PACKS_PER_INDEX) {
            let content = encode(&packs)?;
            let name = format!("{INDEX}/{}", hex::encode(self.files.secret.id_of(&content)));
            self.files.write(&name, &content)?;
            names.push(name);
        }
        self.indexed = self.index.packs().len();
        Ok(names)
    }

    /// Flushes all pending packs and their index.
    pub(crate) fn finish(&mut self) -> Result<()> {
        self.write_packs(|writer| !writer.is_empty())?;
        self.write_index().map(drop)
    }

    /// Reads a piece, or fails if it is lost.
    pub(crate) fn get(&mut self, id: &Id) -> Result<Vec<u8>> {
        self.find(id)?.ok_or_else(|| {
            let damage = self.files.damage().join("; ");
            Failure(format!("backup data is lost: {damage}"))
        })
    }

    /// Reads a piece. `None` if no copy is intact; an error if the storage is unreachable.
    pub(crate) fn find(&mut self, id: &Id) -> Result<Option<Vec<u8>>> {
        self.read_any_copy(id, WINDOW_BYTES)
    }

    /// Like [`Repository::find`], for a caller that does not need the neighbouring pieces.
    pub(crate) fn find_single(&mut self, id: &Id) -> Result<Option<Vec<u8>>> {
        self.read_any_copy(id, 0)
    }

    fn read_any_copy(&mut self, id: &Id, window_bytes: u64) -> Result<Option<Vec<u8>>> {
        for location in self.index.copies(id).collect::<Vec<_>>() {
            if let Some(bytes) = self.read_copy(id, location, window_bytes)? {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// Reads one copy of a piece, and marks it as lost if it is unreadable.
    fn read_copy(
        &mut self,
        id: &Id,
        location: Location,
        window_bytes: u64,
    ) -> Result<Option<Vec<u8>>> {
        let Some(pack) = self.index.packs().get(location.pack) else {
            return Ok(None);
        };
        let (name, file, format) = (pack.name, pack.file(), pack.format);
        let start = pack.offset_of(location.piece);
        let sealed = self.read_sealed(&file, location, start, window_bytes)?;
        let secret = &self.files.secret;
        let bytes = sealed.and_then(|sealed| secret.open(format, id, &sealed, PIECE_BYTES_MAX));
        if bytes.is_none() {
            self.files.note_damage(&file, "is damaged");
            self.index.mark_lost(name, location.piece);
        }
        Ok(bytes)
    }

    fn read_sealed(
        &mut self,
        file: &str,
        location: Location,
        start: u64,
        window_bytes: u64,
    ) -> Result<Option<Vec<u8>>> {
        let (pack, length) = (location.pack, u64::from(location.bytes));
        let extract = |window: &Window| {
            let start = start.checked_sub(window.offset)? as usize;
            let bytes = window.bytes.get(start..start + length as usize)?;
            (window.pack == pack).then(|| bytes.to_vec())
        };
        if let Some(sealed) = self.windows.iter().find_map(extract) {
            return Ok(Some(sealed));
        }
        // On a local disk, fall back to single-piece reads, so that a bad sector does not lose the
        // whole window. On S3, objects fail as a whole, and each attempt takes minutes.
        let is_local = matches!(self.files.storage, Storage::Directory(_));
        if is_local && self.files.is_damaged(file) {
            return self.files.read_part(file, start, length);
        }
        let (offset, size) = match length < window_bytes / 4 {
            true => (start / window_bytes * window_bytes, window_bytes + length),
            false => (start, length),
        };
        let Some(bytes) = self.files.read_part(file, offset, size)? else {
            if is_local {
                return self.files.read_part(file, start, length);
            }
            self.index.mark_pack_lost(pack);
            return Ok(None);
        };
        self.windows.truncate(WINDOWS_MAX - 1);
        self.windows.push_front(Window {
            pack,
            offset,
            bytes,
        });
        Ok(self.windows.front().and_then(extract))
    }

    /// The names of all backups, the oldest first.
    pub(crate) fn backups(&self) -> Vec<String> {
        let files = self.files.names(BACKUPS);
        let names = files.iter().filter_map(|file| file.split('/').nth(1));
        names.map(str::to_owned).collect()
    }

    /// The record of a backup. `None` if no copy is intact.
    pub(crate) fn read_record(&self, name: &str) -> Result<Option<(Format, Vec<u8>)>> {
        self.files.read(&format!("{BACKUPS}/{name}"))
    }

    /// Completes a backup: writes everything that was added, then the record.
    pub(crate) fn commit(&mut self, name: &str, record: &impl Serialize) -> Result<()> {
        self.finish()?;
        self.lock.confirm()?;
        self.files
            .write(&format!("{BACKUPS}/{name}"), &encode(record)?)
    }

    /// Takes the delete lock. `None` while another command is reading the repository.
    fn exclude_readers(&self) -> Result<Option<Lock>> {
        self.lock.confirm()?;
        Lock::try_take(&self.files.storage, Access::Delete)
    }
}

/// Fails unless the storage has a repository.
pub(crate) fn require_repository(storage: &Storage) -> Result<()> {
    match Files::exist(storage)? {
        true => Ok(()),
        false => Err(Failure(format!(
            "no backup found in {}",
            storage.location("")
        ))),
    }
}
