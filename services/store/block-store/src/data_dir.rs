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
//! - `owed/<64 hex>`: markers for blocks or partitions with missing copies on other nodes
//! - `unchecked`, `checking`: the blocks for the next hourly sweep, and for the current one
//! - `placement`: which nodes store which blocks
//! - `scrubbed`: time of the last complete scrub, and its next step
//! - `lives/<incarnation>.<store>`: the start count, and the store's random identity
//! - `node.<64 hex>`: the label by which init recognises the directory; not used here
//!
//! An extra disk has `files/`, `writing/`, `damaged/` and `scrubbed`: see [`ExtraDisk`].
//!
//! All calls are relative to the directory descriptor, and none follows a symbolic link.

mod block_files;
mod catalog;
mod directory;
mod disk_thread;
mod extra_disk;
mod names;

pub(crate) use block_files::{DATA_DIRECTORY, DiskNumber, disk_of, number_on};
pub(crate) use directory::{Directory, is_shortage};
pub(crate) use extra_disk::{ExtraDisk, access::HUNG};

use crate::occupancy::{Occupancy, SpaceUser};
use names::*;
use protocol::block::BlockId;
use protocol::text::os_error;
use rustix::fs::{Dir, FileType, OFlags, RenameFlags, Stat};
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::rc::Rc;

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

/// A listing of `owed/`.
pub(crate) type Markers = Box<dyn Iterator<Item = Result<BlockId, Errno>>>;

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
    pub(crate) root: Directory,
    /// The extra disks that are present. [`DiskNumber`] 1 is the first.
    pub(crate) disks: Vec<ExtraDisk>,
    /// Whether the node has extra disks, present or missing.
    pub(crate) has_disks: bool,
    /// Whether one of them is missing.
    pub(crate) has_missing_disk: bool,
    /// The numbers of the files in `writing/`, and the sizes of the complete ones.
    temporaries: RefCell<BTreeMap<u64, u32>>,
    /// The number of such files that are being created.
    creations: Rc<Cell<usize>>,
    /// `None` if only the disk size limits the space for blocks.
    pub(crate) occupancy: Option<RefCell<Occupancy>>,
}

impl DataDir {
    /// Creates missing directories durably, and removes the unfinished files of earlier
    /// incarnations.
    pub(crate) fn open(root: OwnedFd) -> Result<Self, Errno> {
        let data_dir = Self {
            root: Directory(root),
            occupancy: None,
            disks: Vec::new(),
            has_disks: false,
            has_missing_disk: false,
            temporaries: RefCell::default(),
            creations: Rc::default(),
        };
        data_dir
            .root
            .prepare(&[PACKS, INDEXED_PACKS, INDEX, PENDING_COPIES, INCARNATIONS])?;
        let mut leftovers = Vec::new();
        data_dir.root.list(INDEX, |name| {
            leftovers.extend(name.starts_with(UNFINISHED).then(|| name.to_owned()));
        })?;
        for name in leftovers {
            data_dir.root.remove(&format!("{INDEX}/{name}"))?;
        }
        Ok(data_dir)
    }

    /// Sets the space that counts against the capacity for `user`.
    pub(crate) fn set_usage(&self, user: SpaceUser, bytes: u64) {
        if let Some(occupancy) = &self.occupancy {
            occupancy.borrow_mut().set(user, bytes);
        }
    }

    /// Counts the allocated space of a pack against the capacity, after it has changed.
    pub(crate) fn measure_pack(&self, kind: PackKind, number: u32) {
        if self.occupancy.is_some() {
            let pack = self.root.open_file(&pack_name(kind, number), OFlags::PATH);
            if let Ok(stat) = pack.and_then(rustix::fs::fstat) {
                let bytes = u64::try_from(stat.st_blocks).unwrap_or(0) * 512;
                self.set_usage(SpaceUser::Pack(kind, number), bytes);
            }
        }
    }

    /// Blocks whose only file is in quarantine.
    pub(crate) fn unrepaired_blocks(&self) -> Result<Vec<BlockId>, Errno> {
        let mut ids = Vec::new();
        self.root.list(DAMAGED, |name| {
            ids.extend(name.strip_suffix(UNREPAIRED).and_then(parse_id));
        })?;
        ids.retain(|id| matches!(self.block_file_bytes(id), Ok(None)));
        Ok(ids)
    }

    /// Renames the quarantined file of a repaired block, if there is one. From now on the file is
    /// kept only for the operator to inspect.
    pub(crate) fn mark_repaired(&self, id: &BlockId) {
        let name = format!("{DAMAGED}/{}", unrepaired_name(id));
        if let Err(errno) = self.root.quarantine(&name, &format!("{id:?}")) {
            let error = os_error(&errno);
            runtime::warn!("cannot rename the quarantined file of block {id:?}: {error}");
        }
    }

    /// Removes the quarantined file of a block that is no longer needed, if there is one.
    pub(crate) fn remove_quarantined(&self, id: &BlockId) {
        if let Err(errno) = self
            .root
            .remove(&format!("{DAMAGED}/{}", unrepaired_name(id)))
        {
            let error = os_error(&errno);
            runtime::warn!("cannot remove the quarantined file of block {id:?}: {error}");
        }
    }

    /// The names of the pending markers. Reads the directory on demand.
    pub(crate) fn pending_markers(&self) -> Result<Markers, Errno> {
        let entries = Dir::new(self.open_pending_directory()?)?;
        Ok(Box::new(entries.filter_map(|entry| match entry {
            Ok(entry) => parse_id(entry.file_name().to_str().ok()?).map(Ok),
            Err(errno) => Some(Err(errno)),
        })))
    }

    /// Renames a pending marker.
    pub(crate) fn rename_pending(&self, from: &BlockId, to: &BlockId) -> Result<(), Errno> {
        let [from, to] = [from, to].map(|id| format!("{PENDING_COPIES}/{id:?}"));
        rustix::fs::renameat_with(&self.root, from, &self.root, to, RenameFlags::empty())
    }

    /// Whether a pending marker exists.
    pub(crate) fn has_pending(&self, id: &BlockId) -> Result<bool, Errno> {
        Ok(self
            .root
            .stat(&format!("{PENDING_COPIES}/{id:?}"))?
            .is_some())
    }

    /// Marks a block whose copies on other nodes are incomplete. The caller syncs the directory.
    pub(crate) fn mark_pending(&self, id: &BlockId) -> Result<(), Errno> {
        let access = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        match self
            .root
            .open_file(&format!("{PENDING_COPIES}/{id:?}"), access)
        {
            Ok(_) | Err(Errno::EXIST) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// Removes a pending marker. Not synced: if a power cut restores the marker, the block is
    /// compared once more.
    pub(crate) fn unmark_pending(&self, id: &BlockId) -> Result<bool, Errno> {
        self.root.remove(&format!("{PENDING_COPIES}/{id:?}"))
    }

    /// The directory of pending markers, for fsync.
    pub(crate) fn open_pending_directory(&self) -> Result<OwnedFd, Errno> {
        self.root.open_directory(PENDING_COPIES)
    }

    /// Begins a new incarnation, whose number is above all earlier ones. The store keeps its
    /// identity; only the first incarnation uses `new_identity`. The incarnation is on disk when
    /// this returns.
    pub(crate) fn begin_incarnation(&self, new_identity: u64) -> Result<Incarnation, Errno> {
        let (incarnation, previous) = self.create_incarnation(new_identity, false)?;
        rustix::fs::fsync(self.open_incarnations_directory()?)?;
        for (incarnation, store) in previous {
            self.root.remove(&incarnation_name(incarnation, store))?;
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
        self.root.list(INCARNATIONS, |name| {
            previous.extend(parse_incarnation_name(name))
        })?;
        let (last, store) = previous.iter().max().copied().unwrap_or((0, new_identity));
        let store = if reset_identity { new_identity } else { store };
        let incarnation = last.checked_add(1).ok_or(Errno::OVERFLOW)?;
        let access = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        self.root
            .open_file(&incarnation_name(incarnation, store), access)?;
        Ok(((incarnation, store), previous))
    }

    /// The directory of the incarnations, for fsync.
    pub(crate) fn open_incarnations_directory(&self) -> Result<OwnedFd, Errno> {
        self.root.open_directory(INCARNATIONS)
    }

    /// Opens the placement file; `None` if there is none.
    pub(crate) fn open_placement(&self) -> Result<Option<OwnedFd>, Errno> {
        self.root.open_if_exists(PLACEMENT, OFlags::RDONLY)
    }

    /// Creates a file for a new placement.
    pub(crate) fn create_placement(&self) -> Result<OwnedFd, Errno> {
        self.root.remove(NEW_PLACEMENT)?;
        let access = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        self.root.open_file(NEW_PLACEMENT, access)
    }

    /// Replaces the placement with the new file. The caller syncs the root directory.
    pub(crate) fn publish_placement(&self) -> Result<(), Errno> {
        let flags = RenameFlags::empty();
        rustix::fs::renameat_with(&self.root, NEW_PLACEMENT, &self.root, PLACEMENT, flags)
    }

    /// Opens the file that records the last complete scrub's time; `None` if there is none.
    pub(crate) fn open_scrub_time(&self) -> Result<Option<OwnedFd>, Errno> {
        self.root.open_if_exists(SCRUB_TIME, OFlags::RDONLY)
    }

    /// Opens the scrub time file for writing in place. It is not synced: a power cut costs one
    /// early scrub at most.
    pub(crate) fn create_scrub_time(&self) -> Result<OwnedFd, Errno> {
        self.root
            .open_file(SCRUB_TIME, OFlags::WRONLY | OFlags::CREATE)
    }

    /// Opens the list of unchecked blocks for writing.
    pub(crate) fn open_unchecked(&self) -> Result<OwnedFd, Errno> {
        self.root
            .open_file(UNCHECKED, OFlags::WRONLY | OFlags::CREATE)
    }

    /// Hands that list to a sweep. Fails if the previous sweep has not finished its own.
    pub(crate) fn begin_checking(&self) -> Result<(), Errno> {
        self.root.rename_new(UNCHECKED, CHECKING)
    }

    /// Opens the list of the current sweep.
    pub(crate) fn open_checking(&self) -> Result<OwnedFd, Errno> {
        self.root.open_file(CHECKING, OFlags::RDONLY)
    }

    /// Removes the list of the current sweep.
    pub(crate) fn end_checking(&self) -> Result<bool, Errno> {
        self.root.remove(CHECKING)
    }

    /// The root directory, for fsync.
    pub(crate) fn open_root(&self) -> Result<OwnedFd, Errno> {
        self.root.open_directory(".")
    }

    /// The numbers of all packs, in order.
    pub(crate) fn packs(&self, kind: PackKind) -> Result<Vec<u32>, Errno> {
        let mut numbers = Vec::new();
        self.root.list(kind.directory(), |name| {
            numbers.extend(parse_pack_name(name))
        })?;
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Creates an empty pack, open for reading and writing.
    pub(crate) fn create_pack(&self, kind: PackKind, number: u32) -> Result<OwnedFd, Errno> {
        let access = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        self.root.open_file(&pack_name(kind, number), access)
    }

    /// Opens a pack for reading and writing.
    pub(crate) fn open_pack(&self, kind: PackKind, number: u32) -> Result<OwnedFd, Errno> {
        self.root.open_file(&pack_name(kind, number), OFlags::RDWR)
    }

    /// Removes a pack. Returns whether it existed.
    pub(crate) fn remove_pack(&self, kind: PackKind, number: u32) -> Result<bool, Errno> {
        self.set_usage(SpaceUser::Pack(kind, number), 0);
        self.root.remove(&pack_name(kind, number))
    }

    /// The directory of the packs, for fsync.
    pub(crate) fn open_packs_directory(&self, kind: PackKind) -> Result<OwnedFd, Errno> {
        self.root.open_directory(kind.directory())
    }

    /// The index files, in arbitrary order.
    pub(crate) fn index_runs(&self) -> Result<Vec<RunRange>, Errno> {
        let mut runs = Vec::new();
        self.root
            .list(INDEX, |name| runs.extend(parse_run_name(name)))?;
        Ok(runs)
    }

    /// Creates an empty index file under a temporary name, open for reading and writing.
    pub(crate) fn create_run(&self, range: RunRange) -> Result<OwnedFd, Errno> {
        self.abandon_run(range)?;
        let access = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        self.root.open_file(&unfinished_run_name(range), access)
    }

    /// Removes an unfinished index file.
    pub(crate) fn abandon_run(&self, range: RunRange) -> Result<bool, Errno> {
        self.root.remove(&unfinished_run_name(range))
    }

    /// Renames the index file into place. The caller syncs the directory.
    pub(crate) fn publish_run(&self, range: RunRange) -> Result<(), Errno> {
        let (from, to) = (unfinished_run_name(range), run_name(range));
        rustix::fs::renameat_with(&self.root, from, &self.root, to, RenameFlags::empty())
    }

    /// Opens an index file.
    pub(crate) fn open_run(&self, range: RunRange) -> Result<OwnedFd, Errno> {
        self.root.open_file(&run_name(range), OFlags::RDONLY)
    }

    /// Removes an index file. Returns whether it existed.
    pub(crate) fn remove_run(&self, range: RunRange) -> Result<bool, Errno> {
        self.root.remove(&run_name(range))
    }

    /// The directory of the index, for fsync.
    pub(crate) fn open_index_directory(&self) -> Result<OwnedFd, Errno> {
        self.root.open_directory(INDEX)
    }
}

/// Whether this is a regular file.
pub(crate) fn is_file(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_file()
}
