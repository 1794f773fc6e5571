//! Erases the signatures on a disk, and gives it a new partition table.

use super::{CLASS, Contents, Drive, Mounts, NewPartition, partition_directories};
use crate::{ext4, sys, table};
use protocol::text::os_error;
use rustix::io::Errno;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Zeroed at both ends of the disk, and of each old and new partition.
const WIPE_BYTES: u64 = 4 << 20;

/// Why a disk was not erased. Each variant starts with the name of the disk.
#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    /// It is mounted or otherwise claimed. Nothing was written.
    #[error("{0} is in use")]
    InUse(String),
    /// Nothing was written.
    #[error("{0} is write-protected")]
    ReadOnly(String),
    /// The fingerprint differs. Nothing was written.
    #[error("{0} is not the disk that was confirmed, or its contents have changed")]
    Changed(String),
    /// The partitions do not fit. Nothing was written.
    #[error("{0} is too small")]
    TooSmall(String),
    /// Reading or writing it.
    #[error("{}: {}", .0, os_error(.1))]
    Io(String, std::io::Error),
}

/// Erases `drive` if it still has the `fingerprint` of [`Drive::inspect`], and writes a GPT with
/// `partitions` and random GUIDs. Returns their device files; each starts with 4 MiB of zeros.
///
/// This destroys the signatures and the metadata near them. It does not overwrite the old data.
pub fn erase(
    drive: &Drive,
    fingerprint: &str,
    partitions: &[NewPartition<'_>],
) -> Result<Vec<PathBuf>, EraseError> {
    let name = || drive.name.clone();
    let io_error = |error| EraseError::Io(name(), error);
    if drive.read_only {
        return Err(EraseError::ReadOnly(name()));
    }
    // The kernel refuses O_EXCL while the disk or one of its partitions is mounted or mapped.
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_EXCL);
    let file = options
        .open(drive.path())
        .map_err(|error| match Errno::from_io_error(&error) {
            Some(Errno::BUSY) => EraseError::InUse(name()),
            _ => io_error(error),
        })?;
    // Read again, because the name may have passed to another disk before it was opened.
    let directory = Path::new(CLASS).join(&drive.name).canonicalize();
    let directory = directory.map_err(io_error)?;
    let opened =
        Drive::read(&directory, &Mounts::read()).ok_or_else(|| EraseError::Changed(name()))?;
    erase_file(&opened, &file, fingerprint, partitions)?;
    sys::reread_partitions(&file).map_err(|errno| io_error(errno.into()))?;
    let found = partition_directories(&directory);
    let devices = found.iter().filter_map(|(_, path)| path.file_name());
    let devices: Vec<_> = devices.map(|one| Path::new("/dev").join(one)).collect();
    if devices.len() != partitions.len() {
        let error = std::io::Error::other("the kernel does not find the new partitions");
        return Err(io_error(error));
    }
    Ok(devices)
}

pub(super) fn erase_file(
    drive: &Drive,
    file: &File,
    fingerprint: &str,
    partitions: &[NewPartition<'_>],
) -> Result<(), EraseError> {
    let name = || drive.name.clone();
    let io_error = |error| EraseError::Io(name(), error);
    let found = drive.inspect_file(file).map_err(io_error)?;
    if found.fingerprint != fingerprint {
        return Err(EraseError::Changed(name()));
    }
    let new = table::place(drive.bytes, partitions).ok_or_else(|| EraseError::TooSmall(name()))?;
    let mut seed = [0; 32];
    getrandom::fill(&mut seed)
        .map_err(|error| io_error(std::io::Error::other(error.to_string())))?;
    wipe(file, drive.bytes, &found.contents, new).map_err(io_error)?;
    table::create(file, drive.sector_bytes, partitions, &seed).map_err(io_error)?;
    file.sync_all().map_err(io_error)
}

fn wipe(
    file: &File,
    disk_bytes: u64,
    old: &Contents,
    new: Vec<std::ops::Range<u64>>,
) -> std::io::Result<()> {
    let old = old.partitions().iter();
    let old = old.map(|one| one.start..one.start.saturating_add(one.bytes));
    for range in old.chain(new).chain(std::iter::once(0..disk_bytes)) {
        let (start, end) = (range.start.min(disk_bytes), range.end.min(disk_bytes));
        let length = WIPE_BYTES.min(end - start);
        ext4::zero(file, start, start + length)?;
        ext4::zero(file, end - length, end)?;
    }
    file.sync_all()
}
