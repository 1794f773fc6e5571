//! Stores pieces of data by ID, compressed and encrypted. Pieces are stored in packs of several
//! megabytes, so that a million small objects need few files. `docs/internals/backups.md` lists the
//! files.
//!
//! No single file is essential: the header, index and records are stored twice ([`crate::files`]),
//! a piece can be kept in two packs, and each pack lists its own pieces.

mod pruning;
mod verifying;

pub(crate) use pruning::Needed;

use crate::files::{BACKUPS, DAMAGED, Files, Markers, encode, list_repository_files};
use crate::index::{Class, Index, Location};
use crate::locks::{Access, Lock};
use crate::packs::{PIECE_BYTES_MAX, PackWriter};
use crate::secret::{Format, Id};
use crate::storage::Storage;
use crate::{Failure, Result};
use serde::Serialize;
use std::collections::{HashSet, VecDeque};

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
        Self::load(Files::open(storage, passphrase)?, lock, &Markers::new())
    }

    /// Opens or creates a repository as its only writer. It verifies some of the packs, so that
    /// [`Repository::has`] is false for lost pieces.
    pub(crate) fn for_writing(storage: Storage, passphrase: Option<&str>) -> Result<Self> {
        storage.create()?;
        let lock = Lock::for_writing(&storage)?;
        Self::with_write_lock(storage, lock, passphrase)
    }

    /// Like [`Repository::for_writing`], for a caller that has the lock.
    pub(crate) fn with_write_lock(
        storage: Storage,
        lock: Lock,
        passphrase: Option<&str>,
    ) -> Result<Self> {
        let files = match Files::exist(&storage)? {
            true => Files::open(storage, passphrase)?,
            false => Files::create(storage, passphrase)?,
        };
        let markers = list_repository_files(&files.storage, DAMAGED)?;
        let mut repository = Self::load(files, lock, &markers)?;
        repository.verify_sample(&markers)?;
        repository.found_damage = repository.files.damage();
        repository.files.remove_unfinished()?;
        repository.files.repair()?;
        repository.index.repair(&mut repository.files, &markers)?;
        repository.mark_damaged_files();
        Ok(repository)
    }

    fn load(files: Files, lock: Lock, markers: &Markers) -> Result<Self> {
        Ok(Self {
            index: Index::load(&files, markers)?,
            files,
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
    pub(crate) fn has(&mut self, id: &Id) -> Result<bool> {
        Ok(self.count_missing_copies(id, Class::Single, &HashSet::new())? == 0)
    }

    /// Whether [`Repository::add_redundant`] has stored two such copies.
    pub(crate) fn has_twice(&mut self, id: &Id) -> Result<bool> {
        Ok(self.count_missing_copies(id, Class::Doubled, &HashSet::new())? == 0)
    }

    /// The stored size of the pieces that are kept twice, counted once.
    pub(crate) fn redundant_bytes(&self) -> u64 {
        let packs = self.index.packs();
        packs.map(|(_, pack)| pack.doubled_bytes).sum::<u64>() / 2
    }

    /// The number of copies that a piece lacks for its class. Copies in `excluded_packs` do not
    /// count.
    fn count_missing_copies(
        &mut self,
        id: &Id,
        class: Class,
        excluded_packs: &HashSet<usize>,
    ) -> Result<usize> {
        let (wanted, classes): (usize, &[Class]) = match class {
            Class::Doubled => (2, &[Class::Doubled]),
            Class::Single => (1, &Class::ALL),
        };
        let mut found = self.writers.iter().filter(|writer| writer.has(id)).count();
        for class in classes {
            let copies = self.index.copies(&self.files, id, *class)?.into_iter();
            found += copies
                .filter(|copy| !excluded_packs.contains(&copy.pack))
                .count();
        }
        Ok(wanted.saturating_sub(found))
    }

    /// Adds a piece, unless it is already stored. It is durable after [`Repository::finish`].
    pub(crate) fn add(&mut self, id: Id, bytes: &[u8]) -> Result<()> {
        self.add_copies(id, bytes, Class::Single, &HashSet::new())
    }

    /// Like [`Repository::add`], but stores the piece in two packs.
    pub(crate) fn add_redundant(&mut self, id: Id, bytes: &[u8]) -> Result<()> {
        self.add_copies(id, bytes, Class::Doubled, &HashSet::new())
    }

    /// Like [`Repository::add_redundant`], but first reads a stored copy, and replaces it if it is
    /// damaged. For pieces without which nothing can be restored.
    pub(crate) fn add_verified(&mut self, id: Id, bytes: &[u8]) -> Result<()> {
        if self.has_twice(&id)? {
            self.find(&id)?;
        }
        self.add_redundant(id, bytes)
    }

    /// Adds the missing copies of a piece. Copies in `excluded_packs` do not count.
    fn add_copies(
        &mut self,
        id: Id,
        bytes: &[u8],
        class: Class,
        excluded_packs: &HashSet<usize>,
    ) -> Result<()> {
        if bytes.len() as u64 > PIECE_BYTES_MAX {
            return Err(Failure(format!(
                "a piece of {} bytes is too large",
                bytes.len()
            )));
        }
        let missing = self.count_missing_copies(&id, class, excluded_packs)?;
        let writers = self.writers.iter_mut().filter(|writer| !writer.has(&id));
        for writer in writers.take(missing) {
            let sealed = self.files.secret.seal(&id, bytes)?;
            writer.add(id, &sealed, class == Class::Doubled);
        }
        self.write_packs(PackWriter::is_full)
    }

    fn write_packs(&mut self, is_due: impl Fn(&PackWriter) -> bool) -> Result<()> {
        for writer in self.writers.iter_mut().filter(|writer| is_due(writer)) {
            let (pack, bytes) = std::mem::take(writer).finish(&self.files.secret)?;
            self.files.storage.write(&pack.summary().file(), &bytes)?;
            self.written += pack.bytes;
            self.index.add(pack)?;
            self.lock.confirm_if_due()?;
            self.index.write_full_files(&mut self.files)?;
        }
        Ok(())
    }

    /// Flushes all pending packs and their index.
    pub(crate) fn finish(&mut self) -> Result<()> {
        self.write_packs(|writer| !writer.is_empty())?;
        self.lock.confirm_if_due()?;
        self.index.flush(&mut self.files)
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
        for class in Class::ALL {
            for location in self.index.copies(&self.files, id, class)? {
                if let Some(bytes) = self.read_copy(id, location, window_bytes)? {
                    return Ok(Some(bytes));
                }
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
        let Some(pack) = self.index.pack(location.pack) else {
            return Ok(None);
        };
        let (file, format) = (pack.file(), pack.format);
        let sealed = self.read_sealed(&file, location, window_bytes)?;
        let secret = &self.files.secret;
        let bytes = sealed.and_then(|sealed| secret.open(format, id, &sealed, PIECE_BYTES_MAX));
        if bytes.is_none() {
            self.files.note_damage(&file, "is damaged");
            self.index.mark_lost(&location);
        }
        Ok(bytes)
    }

    fn read_sealed(
        &mut self,
        file: &str,
        location: Location,
        window_bytes: u64,
    ) -> Result<Option<Vec<u8>>> {
        let (pack, start, length) = (location.pack, location.offset, u64::from(location.bytes));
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

    /// Reports that a record refers to parts that are lost.
    pub(crate) fn note_incomplete_record(&self, name: &str) {
        let file = format!("{BACKUPS}/{name}");
        self.files
            .note_damage(&file, "is damaged: a part of it is lost");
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
