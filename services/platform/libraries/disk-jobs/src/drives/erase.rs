//! Erases the signatures on a disk, and gives it a new partition table.

use super::region::Region;
use super::{CLASS, Drive, Inspection, Mounts, partition_directories};
use crate::table::{self, NewPartition};
use crate::{Error, ext4, sys};
use rustix::io::Errno;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Zeroed at both ends of the disk, and of each old and new partition.
const WIPE_BYTES: u64 = 4 << 20;

/// Erases `drive` if it still has the digest of `confirmed`, and writes a GPT with
/// `partitions` and random GUIDs. Returns their device files; each starts with 4 MiB of zeros.
///
/// This destroys the signatures and the metadata near them. It does not overwrite the old data.
pub(super) fn erase(
    drive: &str,
    confirmed: &Inspection,
    partitions: &[NewPartition<'_>],
) -> Result<Vec<PathBuf>, Error> {
    let name = || drive.to_owned();
    let io_error = |error: std::io::Error| Error::Format(name(), error.into());
    // The kernel refuses O_EXCL while the disk or one of its partitions is mounted or mapped.
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_EXCL);
    let file = options
        .open(Path::new("/dev").join(drive))
        .map_err(|error| match Errno::from_io_error(&error) {
            Some(Errno::BUSY) => Error::InUse(name()),
            _ => io_error(error),
        })?;
    // Read again, because the name may have passed to another disk before it was opened.
    let directory = Path::new(CLASS).join(drive).canonicalize();
    let directory = directory.map_err(io_error)?;
    let opened = Drive::read(&directory, &Mounts::read()).ok_or_else(|| Error::Changed(name()))?;
    erase_file(&opened, &file, confirmed, partitions)?;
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
    confirmed: &Inspection,
    partitions: &[NewPartition<'_>],
) -> Result<(), Error> {
    let name = || drive.name.clone();
    let io_error = |error: std::io::Error| Error::Format(name(), error.into());
    let disk = Region::whole(file, drive.bytes);
    let digest = drive.identity().and_then(|identity| disk.digest(&identity));
    if digest.map_err(io_error)? != confirmed.digest {
        return Err(Error::Changed(name()));
    }
    let new = table::place(drive.bytes, partitions).ok_or_else(|| Error::TooSmall(name()))?;
    let seed = runtime::random();
    wipe(file, drive.bytes, &confirmed.partitions, new).map_err(io_error)?;
    table::create(file, drive.sector_bytes, partitions, &seed).map_err(io_error)?;
    file.sync_all().map_err(io_error)
}

fn wipe(
    file: &File,
    disk_bytes: u64,
    old: &[std::ops::Range<u64>],
    new: Vec<std::ops::Range<u64>>,
) -> std::io::Result<()> {
    let old = old.iter().filter(|range| !range.is_empty()).cloned();
    for range in old.chain(new).chain(std::iter::once(0..disk_bytes)) {
        let (start, end) = (range.start.min(disk_bytes), range.end.min(disk_bytes));
        let length = WIPE_BYTES.min(end - start);
        ext4::zero(file, start, start + length)?;
        ext4::zero(file, end - length, end)?;
    }
    file.sync_all()
}
