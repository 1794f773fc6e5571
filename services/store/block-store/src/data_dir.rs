//! The files and directories below the data directory, and every system call that takes their
//! names.
//!
//! - `files/<2 hex>/<62 hex>`: large blocks
//! - `packs/<8 hex>`: packs of a standalone node; metadata stores each record's location
//! - `named/<8 hex>`: packs of a clustered node; the index stores each record's location
//! - `names/<first>-<last>`: the index of the records in `named/`
//! - `writing/<number>`: files that are not blocks yet; each start removes them
//! - `damaged/<64 hex>`: quarantined files of damaged blocks; the suffix `.lacking` means not
//!   repaired yet
//! - `owed/<64 hex>`: markers for blocks with missing copies on other nodes
//! - `placement`: which nodes store which blocks
//! - `scrubbed`: time of the last complete scrub
//! - `lives/<incarnation>.<store>`: the start count, and the store's random identity
//! - `node.<64 hex>`: the label by which init recognises the directory; not used here
//!
//! All calls are relative to the directory descriptor, and none follows a symbolic link.

mod names;

use crate::occupancy::{Occupancy, SpaceUser};
use names::*;
use protocol::block::BlockId;
use protocol::text::os_error;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, RenameFlags, Stat};
use rustix::io::Errno;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::os::fd::{AsFd, OwnedFd};

/// Number of directories for large blocks, one for each first byte of an id.
const BLOCK_DIRECTORIES: usize = 256;
/// The maximum number of quarantined files kept for the operator. Further ones are removed at once,
/// so that uploads with wrong ids cannot fill the disk.
const QUARANTINED_MAX: usize = 64;

/// The two kinds of packs. Each has its own directory and numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PackKind {
    /// Metadata stores the location of each record. Used by a standalone node.
    Standalone,
    /// The index maps each id to the location of its record. Used by a node in a cluster.
    Indexed,
}

impl PackKind {
    fn directory(self) -> &'static str {
        match self {
            Self::Standalone => PACKS,
            Self::Indexed => INDEXED_PACKS,
        }
    }
}

/// The incarnation's number, and the store's random identity.
pub(crate) type Incarnation = (u32, u64);

/// The range of flush numbers that an index file covers. Each flush gets the next number, and a
/// merged file covers the numbers of its inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RunRange {
    pub(crate) first: u32,
    pub(crate) last: u32,
}

/// The data directory.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) root: OwnedFd,
    /// `None` if only the disk size limits the space for blocks.
    pub(crate) occupancy: Option<RefCell<Occupancy>>,
}

impl DataDir {
    /// Creates missing directories durably, and removes the unfinished files of earlier
    /// incarnations.
    pub(crate) fn open(root: OwnedFd) -> Result<Self, Errno> {
        let occupancy = None;
        let data_dir = Self { root, occupancy };
        let mut created = false;
        for name in [
            FILES,
            PACKS,
            INDEXED_PACKS,
            INDEX,
            WRITING,
            DAMAGED,
            PENDING_COPIES,
            INCARNATIONS,
        ] {
            created |= data_dir.make_directory(name)?;
        }
        // One listing instead of 256 mkdirat(2) calls, each of which the sandbox would trap.
        let mut existing = Vec::new();
        data_dir.list_with_types(FILES, |name, kind| {
            // Some file systems do not report the type in a listing.
            if matches!(kind, FileType::Directory | FileType::Unknown) {
                existing.push(format!("{FILES}/{name}"));
            }
        })?;
        let missing: Vec<String> = (0..BLOCK_DIRECTORIES)
            .map(partition_directory)
            .filter(|name| !existing.contains(name))
            .collect();
        for name in &missing {
            // Something other than a directory has this name, and would block all files below it.
            if !data_dir.make_directory(name)? {
                data_dir.quarantine(name, &name.replace('/', "-"))?;
                data_dir.make_directory(name)?;
            }
        }
        if !missing.is_empty() {
            rustix::fs::fsync(data_dir.open_directory(FILES)?)?;
        }
        if created {
            rustix::fs::fsync(data_dir.open_directory(".")?)?;
        }
        let mut leftovers = Vec::new();
        data_dir.list(WRITING, |name| leftovers.push(name.to_owned()))?;
        for name in leftovers {
            data_dir.remove(&format!("{WRITING}/{name}"))?;
        }
        let mut leftovers = Vec::new();
        data_dir.list(INDEX, |name| {
            leftovers.extend(name.starts_with(UNFINISHED).then(|| name.to_owned()));
        })?;
        for name in leftovers {
            data_dir.remove(&format!("{INDEX}/{name}"))?;
        }
        Ok(data_dir)
    }

    fn make_directory(&self, name: &str) -> Result<bool, Errno> {
        match rustix::fs::mkdirat(&self.root, name, Mode::RWXU) {
            Ok(()) => Ok(true),
            Err(Errno::EXIST) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    fn open_directory(&self, name: &str) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(&self.root, name, flags, Mode::empty())
    }

    fn open_file(&self, name: &str, access: OFlags) -> Result<OwnedFd, Errno> {
        let flags = access | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(&self.root, name, flags, Mode::RUSR | Mode::WUSR)
    }

    /// Opens a file; `None` if it does not exist.
    fn open_if_exists(&self, name: &str, access: OFlags) -> Result<Option<OwnedFd>, Errno> {
        match self.open_file(name, access) {
            Ok(file) => Ok(Some(file)),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => Err(errno),
        }
    }

    /// Removes a file. Returns whether it existed.
    fn remove(&self, name: &str) -> Result<bool, Errno> {
        match rustix::fs::unlinkat(&self.root, name, AtFlags::empty()) {
            Ok(()) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    /// Calls `visit` for each name in `directory` except `.` and `..`, in arbitrary order. Only
    /// this store creates names here.
    fn list(&self, directory: &str, mut visit: impl FnMut(&str)) -> Result<(), Errno> {
        self.list_with_types(directory, |name, _| visit(name))
    }

    fn list_with_types(
        &self,
        directory: &str,
        mut visit: impl FnMut(&str, FileType),
    ) -> Result<(), Errno> {
        let mut entries = Dir::new(self.open_directory(directory)?)?;
        while let Some(entry) = entries.read() {
            let entry = entry?;
            match entry.file_name().to_str() {
                Ok("." | "..") | Err(_) => {}
                Ok(name) => visit(name, entry.file_type()),
            }
        }
        Ok(())
    }

    /// Creates a file that is not a block yet, open for writing only.
    pub(crate) fn create_temporary(&self, number: u64) -> Result<OwnedFd, Errno> {
        let access = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        self.open_file(&temporary_name(number), access)
    }

    /// Reopens a temporary file, for reading or for writing.
    pub(crate) fn open_temporary(&self, number: u64, access: OFlags) -> Result<OwnedFd, Errno> {
        self.open_file(&temporary_name(number), access)
    }

    /// Removes a file that will not become a block.
    pub(crate) fn remove_temporary(&self, number: u64) -> Result<bool, Errno> {
        self.set_usage(SpaceUser::Temporary(number), 0);
        self.remove(&temporary_name(number))
    }

    /// Renames the temporary file into place. Fails with `EEXIST` if the block exists already.
    pub(crate) fn publish(&self, number: u64, id: &BlockId) -> Result<(), Errno> {
        let (from, to) = (temporary_name(number), block_name(id));
        let rename = |flags| rustix::fs::renameat_with(&self.root, &from, &self.root, &to, flags);
        match rename(RenameFlags::NOREPLACE) {
            // NFS and others do not support this flag. Checking first is equivalent, because only
            // this store creates names here.
            Err(Errno::INVAL) => match self.stat_block(id)? {
                Some(_) => Err(Errno::EXIST),
                None => rename(RenameFlags::empty()),
            },
            other => other,
        }?;
        self.set_usage(SpaceUser::Temporary(number), 0);
        self.count_file(id, self.block_usage(id));
        Ok(())
    }

    /// Sets the space that counts against the capacity for `user`.
    pub(crate) fn set_usage(&self, user: SpaceUser, bytes: u64) {
        if let Some(occupancy) = &self.occupancy {
            occupancy.borrow_mut().set(user, bytes);
        }
    }

    fn count_file(&self, id: &BlockId, bytes: i64) {
        if let Some(occupancy) = &self.occupancy {
            occupancy.borrow_mut().count_file(id, bytes);
        }
    }

    /// The size of a block's file; 0 if there is none, or if the store has no capacity limit.
    /// Ignores the allocated space, which some file systems change later.
    pub(crate) fn block_usage(&self, id: &BlockId) -> i64 {
        let stat = self.occupancy.as_ref().map(|_| self.stat_block(id));
        let stat = stat.and_then(Result::ok).flatten();
        stat.filter(is_file).map_or(0, |stat| stat.st_size)
    }

    /// Counts the allocated space of a pack against the capacity, after it has changed.
    pub(crate) fn measure_pack(&self, kind: PackKind, number: u32) {
        if self.occupancy.is_some() {
            let pack = self.open_file(&pack_name(kind, number), OFlags::PATH);
            if let Ok(stat) = pack.and_then(rustix::fs::fstat) {
                let bytes = u64::try_from(stat.st_blocks).unwrap_or(0) * 512;
                self.set_usage(SpaceUser::Pack(kind, number), bytes);
            }
        }
    }

    /// The directory of `partition`, for fsync.
    pub(crate) fn open_block_directory(&self, partition: u8) -> Result<OwnedFd, Errno> {
        self.open_directory(&partition_directory(partition.into()))
    }

    /// Opens a block's file, read-only.
    pub(crate) fn open_block(&self, id: &BlockId) -> Result<OwnedFd, Errno> {
        self.open_file(&block_name(id), OFlags::RDONLY)
    }

    /// Size of a block's file with its footer; `None` if there is no file.
    pub(crate) fn block_file_bytes(&self, id: &BlockId) -> Result<Option<u64>, Errno> {
        let stat = self.stat_block(id)?.filter(is_file);
        Ok(stat.map(|stat| u64::try_from(stat.st_size).unwrap_or(0)))
    }

    /// Uses `O_PATH` and fstat(2), so that the sandbox profile needs no further system call.
    pub(crate) fn stat_block(&self, id: &BlockId) -> Result<Option<Stat>, Errno> {
        let file = self.open_if_exists(&block_name(id), OFlags::PATH)?;
        file.map(rustix::fs::fstat).transpose()
    }

    /// Removes a block's file. Returns whether it existed.
    pub(crate) fn remove_block(&self, id: &BlockId) -> Result<bool, Errno> {
        let bytes = self.block_usage(id);
        let existed = match self.remove(&block_name(id)) {
            // A directory has the block's name. This store did not create it, so it is quarantined
            // instead of deleted.
            Err(Errno::ISDIR) => self.quarantine(&block_name(id), &format!("{id:?}.directory")),
            other => other,
        }?;
        self.count_file(id, -bytes);
        Ok(existed)
    }

    /// Moves a file to `damaged/`. Returns whether it existed.
    fn quarantine(&self, name: &str, quarantined: &str) -> Result<bool, Errno> {
        let (quarantined, flags) = (format!("{DAMAGED}/{quarantined}"), RenameFlags::empty());
        match rustix::fs::renameat_with(&self.root, name, &self.root, quarantined, flags) {
            Ok(()) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    /// Moves the damaged `file` of block `id` to quarantine. Returns false if the file has been
    /// replaced or removed in the meantime.
    pub(crate) fn quarantine_block(&self, id: &BlockId, file: impl AsFd) -> Result<bool, Errno> {
        let found = self.stat_block(id)?.map(|found| found.st_ino);
        if found != Some(rustix::fs::fstat(file)?.st_ino) {
            return Ok(false);
        }
        let mut count = 0;
        self.list(DAMAGED, |_| count += 1)?;
        if count >= QUARANTINED_MAX {
            return self.remove_block(id);
        }
        let bytes = self.block_usage(id);
        let existed = self.quarantine(&block_name(id), &unrepaired_name(id))?;
        self.count_file(id, -bytes);
        Ok(existed)
    }

    /// Blocks whose only file is in quarantine.
    pub(crate) fn unrepaired_blocks(&self) -> Result<Vec<BlockId>, Errno> {
        let mut ids = Vec::new();
        self.list(DAMAGED, |name| {
            ids.extend(name.strip_suffix(UNREPAIRED).and_then(parse_id));
        })?;
        ids.retain(|id| matches!(self.stat_block(id), Ok(None)));
        Ok(ids)
    }

    /// Renames the quarantined file of a repaired block, if there is one. From now on the file is
    /// kept only for the operator to inspect.
    pub(crate) fn mark_repaired(&self, id: &BlockId) {
        let name = format!("{DAMAGED}/{}", unrepaired_name(id));
        if let Err(errno) = self.quarantine(&name, &format!("{id:?}")) {
            let error = os_error(&errno);
            runtime::warn!("cannot rename the quarantined file of block {id:?}: {error}");
        }
    }

    /// Removes the quarantined file of a block that is no longer needed, if there is one.
    pub(crate) fn remove_quarantined(&self, id: &BlockId) {
        if let Err(errno) = self.remove(&format!("{DAMAGED}/{}", unrepaired_name(id))) {
            let error = os_error(&errno);
            runtime::warn!("cannot remove the quarantined file of block {id:?}: {error}");
        }
    }

    /// The ids in `partition` that have files, in order. Ignores names that are not ids.
    pub(crate) fn blocks(&self, partition: u8) -> Result<Vec<BlockId>, Errno> {
        let mut ids = Vec::new();
        self.list(&partition_directory(partition.into()), |name| {
            ids.extend(parse_block_name(partition, name));
        })?;
        ids.sort_unstable();
        Ok(ids)
    }

    /// The blocks with missing copies on other nodes.
    pub(crate) fn pending_copies(&self) -> Result<BTreeSet<BlockId>, Errno> {
        let mut ids = BTreeSet::new();
        self.list(PENDING_COPIES, |name| ids.extend(parse_id(name)))?;
        Ok(ids)
    }

    /// Marks a block whose copies on other nodes are incomplete. The caller syncs the directory.
    pub(crate) fn mark_pending(&self, id: &BlockId) -> Result<(), Errno> {
        let access = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        match self.open_file(&format!("{PENDING_COPIES}/{id:?}"), access) {
            Ok(_) | Err(Errno::EXIST) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// Removes a pending marker. Not synced: if a power cut restores the marker, the block is
    /// compared once more.
    pub(crate) fn unmark_pending(&self, id: &BlockId) -> Result<bool, Errno> {
        self.remove(&format!("{PENDING_COPIES}/{id:?}"))
    }

    /// The directory of pending markers, for fsync.
    pub(crate) fn open_pending_directory(&self) -> Result<OwnedFd, Errno> {
        self.open_directory(PENDING_COPIES)
    }

    /// Begins a new incarnation, whose number is above all earlier ones. The store keeps its
    /// identity; only the first incarnation uses `new_identity`. The incarnation is on disk when
    /// this returns.
    pub(crate) fn begin_incarnation(&self, new_identity: u64) -> Result<Incarnation, Errno> {
        let (incarnation, previous) = self.create_incarnation(new_identity, false)?;
        rustix::fs::fsync(self.open_incarnations_directory()?)?;
        for (incarnation, store) in previous {
            self.remove(&incarnation_name(incarnation, store))?;
        }
        Ok(incarnation)
    }

    /// Creates the file of a new incarnation, and returns it with all earlier ones. With
    /// `reset_identity` the store gets the identity `new_identity`. The caller syncs the directory.
    pub(crate) fn create_incarnation(
        &self,
        new_identity: u64,
        reset_identity: bool,
    ) -> Result<(Incarnation, Vec<Incarnation>), Errno> {
        let mut previous = Vec::new();
        self.list(INCARNATIONS, |name| {
            previous.extend(parse_incarnation_name(name))
        })?;
        let (last, store) = previous.iter().max().copied().unwrap_or((0, new_identity));
        let store = if reset_identity { new_identity } else { store };
        let incarnation = last.checked_add(1).ok_or(Errno::OVERFLOW)?;
        let access = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        self.open_file(&incarnation_name(incarnation, store), access)?;
        Ok(((incarnation, store), previous))
    }

    /// The directory of the incarnations, for fsync.
    pub(crate) fn open_incarnations_directory(&self) -> Result<OwnedFd, Errno> {
        self.open_directory(INCARNATIONS)
    }

    /// Opens the placement file; `None` if there is none.
    pub(crate) fn open_placement(&self) -> Result<Option<OwnedFd>, Errno> {
        self.open_if_exists(PLACEMENT, OFlags::RDONLY)
    }

    /// Creates a file for a new placement.
    pub(crate) fn create_placement(&self) -> Result<OwnedFd, Errno> {
        self.remove(NEW_PLACEMENT)?;
        let access = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        self.open_file(NEW_PLACEMENT, access)
    }

    /// Replaces the placement with the new file. The caller syncs the root directory.
    pub(crate) fn publish_placement(&self) -> Result<(), Errno> {
        let flags = RenameFlags::empty();
        rustix::fs::renameat_with(&self.root, NEW_PLACEMENT, &self.root, PLACEMENT, flags)
    }

    /// Opens the file that records the last complete scrub's time; `None` if there is none.
    pub(crate) fn open_scrub_time(&self) -> Result<Option<OwnedFd>, Errno> {
        self.open_if_exists(SCRUB_TIME, OFlags::RDONLY)
    }

    /// Opens the scrub time file for writing in place. It is not synced: a power cut costs one
    /// early scrub at most.
    pub(crate) fn create_scrub_time(&self) -> Result<OwnedFd, Errno> {
        self.open_file(SCRUB_TIME, OFlags::WRONLY | OFlags::CREATE)
    }

    /// The root directory, for fsync.
    pub(crate) fn open_root(&self) -> Result<OwnedFd, Errno> {
        self.open_directory(".")
    }

    /// The numbers of all packs, in order.
    pub(crate) fn packs(&self, kind: PackKind) -> Result<Vec<u32>, Errno> {
        let mut numbers = Vec::new();
        self.list(kind.directory(), |name| {
            numbers.extend(parse_pack_name(name))
        })?;
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Creates an empty pack, open for reading and writing.
    pub(crate) fn create_pack(&self, kind: PackKind, number: u32) -> Result<OwnedFd, Errno> {
        let access = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        self.open_file(&pack_name(kind, number), access)
    }

    /// Opens a pack for reading and writing.
    pub(crate) fn open_pack(&self, kind: PackKind, number: u32) -> Result<OwnedFd, Errno> {
        self.open_file(&pack_name(kind, number), OFlags::RDWR)
    }

    /// Removes a pack. Returns whether it existed.
    pub(crate) fn remove_pack(&self, kind: PackKind, number: u32) -> Result<bool, Errno> {
        self.set_usage(SpaceUser::Pack(kind, number), 0);
        self.remove(&pack_name(kind, number))
    }

    /// The directory of the packs, for fsync.
    pub(crate) fn open_packs_directory(&self, kind: PackKind) -> Result<OwnedFd, Errno> {
        self.open_directory(kind.directory())
    }

    /// The index files, in arbitrary order.
    pub(crate) fn index_runs(&self) -> Result<Vec<RunRange>, Errno> {
        let mut runs = Vec::new();
        self.list(INDEX, |name| runs.extend(parse_run_name(name)))?;
        Ok(runs)
    }

    /// Creates an empty index file under a temporary name, open for reading and writing.
    pub(crate) fn create_run(&self, range: RunRange) -> Result<OwnedFd, Errno> {
        self.abandon_run(range)?;
        let access = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        self.open_file(&unfinished_run_name(range), access)
    }

    /// Removes an unfinished index file.
    pub(crate) fn abandon_run(&self, range: RunRange) -> Result<bool, Errno> {
        self.remove(&unfinished_run_name(range))
    }

    /// Renames the index file into place. The caller syncs the directory.
    pub(crate) fn publish_run(&self, range: RunRange) -> Result<(), Errno> {
        let (from, to) = (unfinished_run_name(range), run_name(range));
        rustix::fs::renameat_with(&self.root, from, &self.root, to, RenameFlags::empty())
    }

    /// Opens an index file.
    pub(crate) fn open_run(&self, range: RunRange) -> Result<OwnedFd, Errno> {
        self.open_file(&run_name(range), OFlags::RDONLY)
    }

    /// Removes an index file. Returns whether it existed.
    pub(crate) fn remove_run(&self, range: RunRange) -> Result<bool, Errno> {
        self.remove(&run_name(range))
    }

    /// The directory of the index, for fsync.
    pub(crate) fn open_index_directory(&self) -> Result<OwnedFd, Errno> {
        self.open_directory(INDEX)
    }
}

/// Whether this is a regular file.
pub(crate) fn is_file(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_file()
}
