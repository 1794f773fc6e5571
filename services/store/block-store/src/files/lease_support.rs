//! Fallback for commits on file systems that do not support file leases (NFS, 9p, some FUSE file
//! systems).
//!
//! Without leases the store cannot tell whether a client can still write to the file that it has
//! filled. So the store checks the contents and copies them to a new file, for which no client ever
//! had a descriptor. That file becomes the block.

use crate::check::matches_id;
use crate::data_dir::{DATA_DIRECTORY, DataDir, DiskNumber, disk_of};
use crate::disk::{Disk, DiskFile};
use crate::files::Files;
use crate::footer::Footer;
use protocol::block::{BlockError, BlockId};
use protocol::text::os_error;
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::cell::Cell;
use std::os::fd::{AsFd, OwnedFd};
use tokio::sync::Semaphore;

/// The maximum number of concurrent copies. Each holds its block in memory.
const COPIES_MAX: usize = 4;

/// File system names by statfs(2) magic number, from linux/magic.h.
const FILE_SYSTEMS: [(u64, &str); 8] = [
    (0x6969, "NFS"),
    (0x6573_5546, "FUSE"),
    (0x0102_1997, "9p"),
    (0xFF53_4D42, "CIFS"),
    (0xFE53_4D42, "SMB"),
    (0x00C3_6400, "Ceph"),
    (0x794C_7630, "overlayfs"),
    (0x786F_4256, "a VirtualBox shared folder"),
];

/// What the store knows about this file system's leases.
pub(crate) struct LeaseSupport {
    /// Whether the warning has been logged.
    has_warned: Cell<bool>,
    copy_permits: Semaphore,
}

impl Default for LeaseSupport {
    fn default() -> Self {
        Self {
            has_warned: Cell::new(false),
            copy_permits: Semaphore::new(COPIES_MAX),
        }
    }
}

impl LeaseSupport {
    /// Logs once that the file system does not support leases.
    pub(crate) fn warn_once(&self, data_dir: &DataDir, disk: DiskNumber, errno: Errno) {
        if !self.has_warned.replace(true) {
            let name = file_system(data_dir, disk);
            let place = match data_dir.extra(disk) {
                Some(disk) => format!("disk {}", disk.id),
                None => "the data directory".into(),
            };
            runtime::warn!(
                "{place} is on {name}, which does not support file leases ({}), so each uploaded block is written twice; use a local ext4, XFS or btrfs file system for faster uploads",
                os_error(&errno)
            );
        }
    }
}

/// The name of the file system, or its number.
fn file_system(data_dir: &DataDir, disk: DiskNumber) -> String {
    let Ok(stat) = rustix::fs::fstatfs(data_dir.directory(disk)) else {
        return "an unknown file system".into();
    };
    // The low 32 bits, because the field's type and sign differ between architectures.
    let number = stat.f_type.cast_unsigned() & 0xFFFF_FFFF;
    let known = FILE_SYSTEMS.iter().find(|(magic, _)| *magic == number);
    known.map_or_else(
        || format!("a file system of type {number:#x}"),
        |(_, name)| (*name).into(),
    )
}

impl<D: Disk> Files<D> {
    /// Requests one lease at startup, so that the warning is logged before the first upload.
    pub(crate) async fn probe_leases(&self) -> Result<(), Errno> {
        let (data_dir, number) = (&self.shared.data_dir, self.next_number(DATA_DIRECTORY));
        drop(data_dir.create_temporary(number).await?);
        let file = data_dir.open_temporary(number, OFlags::RDONLY).await?;
        if let Err(errno) = self.disk.has_no_writer(file.as_fd()) {
            self.lease_support
                .warn_once(data_dir, DATA_DIRECTORY, errno);
        }
        data_dir.remove_temporary(number)
    }

    /// Checks the file that a client has written, and copies it. Returns the file number of the
    /// copy. The copy and its footer are on disk by then. The client's file is removed.
    ///
    /// Fails with [`BlockError::Damaged`] if the bytes do not match the block's id.
    pub(crate) async fn copy_without_lease(
        &self,
        number: u64,
        written: OwnedFd,
        id: &BlockId,
        footer: Footer,
    ) -> Result<u64, BlockError> {
        let _permit = self.lease_support.copy_permits.acquire().await;
        let length = footer.length as usize;
        let file = self.adopt(disk_of(number), written);
        // One byte more than expected, to detect a longer file.
        let (read, bytes) = file.read_at(Vec::new(), 0, length + 1).await;
        read.map_err(
            self.shared
                .on_disk_error(disk_of(number), "opening a written file"),
        )?;
        if bytes.len() != length || !matches_id(id, &footer.key, &bytes) {
            return Err(BlockError::Damaged);
        }
        let copy = self.write_block(id, footer.key, bytes.into()).await?;
        self.abandon(number);
        Ok(copy)
    }
}
