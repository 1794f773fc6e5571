//! Atomic replacement of a small file on a file system with a journal.

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::BorrowedFd;

/// Replaces a file, readable by its owner only. The bytes are written under another name and
/// renamed, so that a power cut leaves either the whole new file or the old one.
pub fn replace(directory: BorrowedFd<'_>, name: &str, bytes: &[u8]) -> Result<(), Errno> {
    let new = format!("{name}.new");
    let flags =
        OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let mut file = File::from(openat(directory, &*new, flags, Mode::RUSR | Mode::WUSR)?);
    file.write_all(bytes).map_err(errno)?;
    rustix::fs::fsync(&file)?;
    rustix::fs::renameat(directory, &*new, directory, name)?;
    rustix::fs::fsync(directory)
}

/// The error number of a failed system call.
pub fn errno(error: io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}
