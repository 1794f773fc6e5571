//! An extra disk: a directory with large blocks only.
//!
//! - `files/<2 hex>/<62 hex>.<8 hex>`: a block. The suffix is the size of the file, so a listing is
//!   enough to fill the [`Catalog`].
//! - `writing/`, `damaged/`: as in the data directory
//! - `scrubbed`: the progress of its scrub
//!
//! After a write error the disk has *failed* until the store restarts. Nothing is written to it,
//! and its blocks no longer count as present, so the other nodes send them again. Readers and a
//! drain still try its files, unless it [hangs](access).

pub(super) mod access;

use super::catalog::Catalog;
use super::directory::{Directory, is_shortage};
use super::disk_thread::DiskThread;
use super::names::*;
use crate::DiskSettings;
use crate::check::{CHECKS_MAX, Checks};
use crate::shared::DiskSpace;
use protocol::block::BlockId;
use protocol::disks::DiskId;
use protocol::message::Message;
use protocol::text::os_error;
use rustix::fs::{OFlags, RenameFlags, Stat, StatVfsMountFlags};
use rustix::io::Errno;
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, Semaphore};

/// The memory per block: its entry in the catalog, room for growth, and the lists of one partition.
const MEMORY_BYTES_PER_BLOCK: u64 = 48;
/// The maximum number of concurrent writes and syncs. A hung disk holds a thread of the ring for
/// each, and the ring has four per core.
const WRITES_MAX: usize = 3;
/// The file in `writing/` that tests whether the disk accepts writes.
const PROBE: &str = "probe";

/// An open extra disk.
#[derive(Debug)]
pub(crate) struct ExtraDisk {
    pub(crate) id: DiskId,
    pub(crate) is_draining: bool,
    pub(super) root: Arc<Directory>,
    thread: DiskThread,
    /// The first error of a job that no task waits for.
    thread_error: Arc<OnceLock<(&'static str, Errno)>>,
    writes: Semaphore,
    pub(crate) checks: Checks,
    stalled_operations: Rc<Cell<usize>>,
    is_hung: Cell<bool>,
    hang_signal: Notify,
    catalog: RefCell<Catalog>,
    /// With this many blocks the disk counts as full.
    blocks_max: u64,
    /// A directory could not be listed, so the catalog lacks blocks.
    has_unlisted: Cell<bool>,
    failure: OnceCell<Message>,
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
    /// Prepares the directory. An error there fails the disk, but not the store.
    pub(crate) fn open(settings: &DiskSettings, root: OwnedFd) -> Result<Self, Errno> {
        let root = Arc::new(Directory(root));
        let disk = Self {
            id: settings.id,
            is_draining: settings.is_draining,
            thread: DiskThread::start(root.clone())?,
            root,
            thread_error: Arc::default(),
            writes: Semaphore::new(WRITES_MAX),
            checks: Checks::new(CHECKS_MAX),
            stalled_operations: Rc::default(),
            is_hung: Cell::new(false),
            hang_signal: Notify::new(),
            catalog: RefCell::default(),
            blocks_max: settings.memory_bytes / MEMORY_BYTES_PER_BLOCK,
            has_unlisted: Cell::new(false),
            failure: OnceCell::new(),
            stale: RefCell::default(),
            has_damage: Cell::new(false),
            scrubbed_ms: Cell::new(0),
            scrub_position: Cell::new(0),
        };
        if let Err(errno) = disk.call_blocking(|root| root.prepare(&[]).and_then(|()| probe(root)))
        {
            disk.fail("preparing its directory", errno);
        }
        Ok(disk)
    }

    /// The error that has failed the disk.
    pub(crate) fn failure(&self) -> Option<Message> {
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
        self.fail_with(format!("{operation}: {}", os_error(&errno)).into())
    }

    fn fail_with(&self, reason: Message) -> String {
        let reason = self.failure.get_or_init(|| {
            runtime::error!(
                "disk {} has failed: {reason}; see `trousseau disk list`",
                self.id
            );
            self.stale.borrow_mut().extend(0..=u8::MAX);
            reason
        });
        reason.to_string()
    }

    /// Fails the disk if it cannot create a file. This tells a dead disk from a bad sector.
    pub(super) fn test_write(&self) {
        if !self.has_failed() {
            self.submit("creating a file", probe);
        }
    }

    /// The space of its file system, which the kernel knows without the disk. Fails a disk that has
    /// become read-only.
    pub(crate) fn space(&self) -> Option<DiskSpace> {
        self.collect_error();
        let stat = rustix::fs::fstatfs(&self.root);
        let stat = stat.inspect_err(|errno| drop(self.fail("fstatfs", *errno)));
        let stat = stat.ok()?;
        if stat.f_flags.cast_unsigned() & StatVfsMountFlags::RDONLY.bits() != 0 {
            self.fail("checking its file system", Errno::ROFS);
        }
        let mut space = DiskSpace::from(stat);
        if self.catalog.borrow().blocks >= self.blocks_max {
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
            let listed = self.call_blocking(move |root| {
                let mut entries = Vec::new();
                let listed = root.list(&partition_directory(partition.into()), |name| {
                    entries.extend(parse_sized_block_name(partition, name));
                });
                Ok((entries, listed))
            });
            let (entries, listed) = listed.unwrap_or_else(|errno| (Vec::new(), Err(errno)));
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
    fn file_name(&self, id: &BlockId) -> Result<Option<String>, Errno> {
        Ok(self
            .file_bytes(id)?
            .map(|bytes| sized_block_name(id, bytes)))
    }

    /// Opens a block's file, read-only.
    pub(super) async fn open_block(&self, id: &BlockId) -> Result<OwnedFd, Errno> {
        let name = self.file_name(id)?.ok_or(Errno::NOENT)?;
        let open =
            |name: String| move |root: &Directory| root.open_if_exists(&name, OFlags::RDONLY);
        if let Some(file) = self.call(open(name)).await? {
            return Ok(file);
        }
        // The block may have been stored again in the meantime.
        let name = self.file_name(id)?.ok_or(Errno::NOENT)?;
        self.call_blocking(open(name))?.ok_or_else(|| {
            runtime::error!(
                "block {id:?} disappeared from disk {}; check whether another program deletes files there",
                self.id
            );
            self.forget(id);
            self.stale.borrow_mut().insert(id.partition());
            Errno::NOENT
        })
    }

    /// Renames a temporary file of `bytes` bytes into place. The sync of its directory reports an
    /// error of the rename.
    pub(super) fn publish(&self, number: u64, id: &BlockId, bytes: u32) -> Result<(), Errno> {
        if self.has_failed() {
            return Err(Errno::IO);
        }
        if self.file_bytes(id)?.is_some() {
            return Err(Errno::EXIST);
        }
        let (from, to) = (temporary_name(number), sized_block_name(id, bytes));
        // Replaces a file that the catalog does not list.
        self.submit("renaming a block's file", |root| {
            rustix::fs::renameat_with(root, from, root, to, RenameFlags::empty())
        });
        self.catalog.borrow_mut().insert(id, bytes);
        Ok(())
    }

    /// Removes a block. On a failed disk, it only leaves the catalog.
    pub(super) fn remove_block(&self, id: &BlockId) -> Result<(), Errno> {
        if let Some(name) = self.file_name(id)?.filter(|_| !self.has_failed()) {
            self.remove_file(name);
        }
        self.forget(id);
        Ok(())
    }

    /// After a shortage the file remains, and the next start finds it.
    pub(super) fn remove_file(&self, name: String) {
        self.submit("removing a file", move |root| {
            ignore_shortage(root.remove(&name))
        });
    }

    /// The metadata of a block's file, if it can be read.
    pub(super) fn stat_block(&self, id: &BlockId) -> Option<Stat> {
        let name = self.file_name(id).ok()??;
        self.call_blocking(move |root| root.stat(&name)).ok()?
    }

    /// Moves a damaged block to `damaged/` if possible, and otherwise removes it.
    pub(super) fn quarantine_block(&self, id: &BlockId) -> Result<(), Errno> {
        self.has_damage.set(true);
        if let Some(name) = self.file_name(id)?.filter(|_| !self.has_failed()) {
            let quarantined = format!("{id:?}");
            self.thread.submit(move |root| {
                if root.can_quarantine() == Ok(true) {
                    let _ = root.quarantine(&name, &quarantined);
                }
            });
        }
        self.remove_block(id)
    }

    fn forget(&self, id: &BlockId) {
        self.catalog.borrow_mut().remove(id);
    }

    /// Opens the file with the progress of the scrub.
    pub(crate) async fn open_scrub_progress(&self, access: OFlags) -> Result<OwnedFd, Errno> {
        self.call(move |root| root.open_file(SCRUB_TIME, access))
            .await
    }
}

/// Creates and removes a file.
fn probe(root: &Directory) -> Result<(), Errno> {
    let name = format!("{WRITING}/{PROBE}");
    let created = root.open_file(&name, OFlags::WRONLY | OFlags::CREATE);
    ignore_shortage(created.and_then(|_| root.remove(&name)))
}

fn ignore_shortage<T>(result: Result<T, Errno>) -> Result<(), Errno> {
    match result {
        Err(errno) if !is_shortage(errno) => Err(errno),
        _ => Ok(()),
    }
}
