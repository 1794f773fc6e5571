//! An extra disk: a directory with large blocks only.
//!
//! - `files/<2 hex>/<62 hex>.<8 hex>`: a block. The suffix is the size of the file, so a listing is
//!   enough to fill the [`Catalog`].
//! - `writing/`, `damaged/`: as in the data directory
//! - `scrubbed`: the progress of its scrub
//!
//! After a write error the disk has *failed* until the store restarts. Nothing is written to it,
//! and its blocks no longer count as present, so the other nodes send them again. Readers and a
//! drain still try its files.

use super::catalog::Catalog;
use super::directory::{Directory, is_shortage};
use super::names::*;
use crate::DiskSettings;
use crate::shared::DiskSpace;
use protocol::block::BlockId;
use protocol::disks::DiskId;
use protocol::text::os_error;
use rustix::fs::{OFlags, StatVfsMountFlags};
use rustix::io::Errno;
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;

/// A disk with this many blocks counts as full. Its catalog then takes 306 MiB, which is within the
/// memory that the supervisor adds for each disk.
const BLOCKS_MAX: u64 = 8 << 20;
/// The file in `writing/` that tests whether the disk accepts writes.
const PROBE: &str = "probe";

/// An open extra disk.
#[derive(Debug)]
pub(crate) struct ExtraDisk {
    pub(crate) id: DiskId,
    pub(crate) is_draining: bool,
    pub(super) root: Directory,
    catalog: RefCell<Catalog>,
    /// A directory could not be listed, so the catalog lacks blocks.
    has_unlisted: Cell<bool>,
    failure: OnceCell<String>,
    /// Partitions that have lost blocks without a change of the tallies.
    pub(super) stale: RefCell<BTreeSet<u8>>,
    /// A block was found damaged since the last scrub ended.
    pub(crate) has_damage: Cell<bool>,
    /// The end of the last complete scrub in milliseconds since 1970; 0: none yet.
    pub(crate) scrubbed_ms: Cell<u64>,
    /// The partition with which an interrupted scrub continues; 0: none was interrupted.
    pub(crate) scrub_position: Cell<u8>,
}

impl ExtraDisk {
    /// Prepares the directory. An error fails the disk, but not the store.
    pub(crate) fn open(settings: &DiskSettings, root: OwnedFd) -> Self {
        let disk = Self {
            id: settings.id,
            is_draining: settings.is_draining,
            root: Directory(root),
            catalog: RefCell::default(),
            has_unlisted: Cell::new(false),
            failure: OnceCell::new(),
            stale: RefCell::default(),
            has_damage: Cell::new(false),
            scrubbed_ms: Cell::new(0),
            scrub_position: Cell::new(0),
        };
        match disk.root.prepare(&[]) {
            Ok(()) => disk.test_write(),
            Err(errno) => drop(disk.fail("preparing its directory", errno)),
        }
        disk
    }

    /// The error that has failed the disk.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Whether new blocks may go to this disk.
    pub(crate) fn accepts_blocks(&self) -> bool {
        !self.has_failed() && !self.is_draining
    }

    /// Stops using the disk. Returns the reason, which is that of the first failure.
    pub(crate) fn fail(&self, operation: &str, errno: Errno) -> String {
        let reason = self.failure.get_or_init(|| {
            let reason = format!("{operation}: {}", os_error(&errno));
            runtime::error!(
                "disk {} has failed: {reason}; see `trousseau disk list`",
                self.id
            );
            self.stale.borrow_mut().extend(0..=u8::MAX);
            reason
        });
        reason.clone()
    }

    /// Fails the disk if it cannot create a file. This tells a dead disk from a bad sector.
    pub(super) fn test_write(&self) {
        if self.has_failed() {
            return;
        }
        let name = format!("{WRITING}/{PROBE}");
        let created = self.root.open_file(&name, OFlags::WRONLY | OFlags::CREATE);
        if let Err(errno) = created.and_then(|_| self.root.remove(&name))
            && !is_shortage(errno)
        {
            self.fail("creating a file", errno);
        }
    }

    /// The space of its file system, which the kernel knows without the disk. Fails a disk that has
    /// become read-only.
    pub(crate) fn space(&self) -> Option<DiskSpace> {
        let stat = rustix::fs::fstatfs(&self.root);
        let stat = stat.inspect_err(|errno| drop(self.fail("fstatfs", *errno)));
        let stat = stat.ok()?;
        if stat.f_flags.cast_unsigned() & StatVfsMountFlags::RDONLY.bits() != 0 {
            self.fail("checking its file system", Errno::ROFS);
        }
        let mut space = DiskSpace::from(stat);
        if self.catalog.borrow().blocks >= BLOCKS_MAX {
            space.free_bytes = 0;
        }
        Some(space)
    }

    /// The number of its blocks and the size of their files, once all of them are known.
    pub(crate) fn totals(&self) -> Option<(u64, u64)> {
        let catalog = self.catalog.borrow();
        (catalog.is_complete() && !self.has_unlisted.get())
            .then_some((catalog.blocks, catalog.bytes))
    }

    /// The catalog, with `partition` loaded. An error means a lack of descriptors or memory.
    fn catalog(&self, partition: u8) -> Result<Ref<'_, Catalog>, Errno> {
        if !self.catalog.borrow().is_loaded(partition) {
            let mut entries = Vec::new();
            let listed = self
                .root
                .list(&partition_directory(partition.into()), |name| {
                    entries.extend(parse_sized_block_name(partition, name));
                });
            match listed {
                Ok(()) => {}
                Err(errno) if is_shortage(errno) => return Err(errno),
                Err(errno) => {
                    self.has_unlisted.set(true);
                    self.fail("listing its blocks", errno);
                }
            }
            self.catalog.borrow_mut().load(partition, entries);
        }
        Ok(self.catalog.borrow())
    }

    /// The size of a block's file; `None` if the block is not on this disk.
    pub(super) fn file_bytes(&self, id: &BlockId) -> Result<Option<u32>, Errno> {
        Ok(self.catalog(id.partition())?.file_bytes(id))
    }

    /// The ids in `partition`, in order.
    pub(super) fn blocks(&self, partition: u8) -> Result<Vec<BlockId>, Errno> {
        let catalog = self.catalog(partition)?;
        Ok(catalog
            .entries(partition)
            .iter()
            .map(|(id, _)| *id)
            .collect())
    }

    /// The name of a block's file; `None` if the block is not on this disk.
    pub(super) fn file_name(&self, id: &BlockId) -> Result<Option<String>, Errno> {
        Ok(self
            .file_bytes(id)?
            .map(|bytes| sized_block_name(id, bytes)))
    }

    /// Opens a block's file, read-only.
    pub(super) fn open_block(&self, id: &BlockId) -> Result<OwnedFd, Errno> {
        let name = self.file_name(id)?.ok_or(Errno::NOENT)?;
        self.root.open_if_exists(&name, OFlags::RDONLY)?.ok_or_else(|| {
            runtime::error!(
                "block {id:?} disappeared from disk {}; check whether another program deletes files there",
                self.id
            );
            self.forget(id);
            self.stale.borrow_mut().insert(id.partition());
            Errno::NOENT
        })
    }

    /// Renames a temporary file into place.
    pub(super) fn publish(&self, number: u64, id: &BlockId) -> Result<(), Errno> {
        if self.has_failed() {
            return Err(Errno::IO);
        }
        if self.file_bytes(id)?.is_some() {
            return Err(Errno::EXIST);
        }
        let from = temporary_name(number);
        let stat = self.root.stat(&from)?.ok_or(Errno::NOENT)?;
        let bytes = u32::try_from(stat.st_size).map_err(|_| Errno::FBIG)?;
        // Replaces a file that the catalog does not list.
        let (to, flags) = (
            sized_block_name(id, bytes),
            rustix::fs::RenameFlags::empty(),
        );
        rustix::fs::renameat_with(&self.root, from, &self.root, to, flags)?;
        self.catalog.borrow_mut().insert(id, bytes);
        Ok(())
    }

    /// Removes a block. On a failed disk, it only leaves the catalog.
    pub(super) fn remove_block(&self, id: &BlockId) -> Result<(), Errno> {
        if let Some(name) = self.file_name(id)?.filter(|_| !self.has_failed())
            && let Err(errno) = self.root.remove(&name)
        {
            if is_shortage(errno) {
                return Err(errno);
            }
            self.fail("removing a block", errno);
        }
        self.forget(id);
        Ok(())
    }

    /// Moves a damaged block to `damaged/` if possible, and otherwise removes it.
    pub(super) fn quarantine_block(&self, id: &BlockId) -> Result<(), Errno> {
        self.has_damage.set(true);
        if let Some(name) = self.file_name(id)?.filter(|_| !self.has_failed())
            && self.root.can_quarantine() == Ok(true)
        {
            let _ = self.root.quarantine(&name, &format!("{id:?}"));
        }
        self.remove_block(id)
    }

    fn forget(&self, id: &BlockId) {
        self.catalog.borrow_mut().remove(id);
    }

    /// Opens the file with the progress of the scrub.
    pub(crate) fn open_scrub_progress(&self, access: OFlags) -> Result<OwnedFd, Errno> {
        self.root.open_file(SCRUB_TIME, access)
    }
}
