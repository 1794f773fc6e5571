//! Small files of the data directory: whole reads, atomic replacement, and sealed copies in memory.

use rustix::fs::{MemfdFlags, Mode, OFlags, SealFlags, fcntl_add_seals, memfd_create, openat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{BorrowedFd, OwnedFd};

pub(crate) use machine::files::{errno, replace};

/// The maximum size of these files in bytes.
pub(crate) const FILE_BYTES_MAX: usize = 64 * 1024;

/// Reads a whole file, at most [`FILE_BYTES_MAX`] (`EFBIG` for a longer one). A symbolic link is
/// not followed (`ELOOP`).
pub(crate) fn read(directory: BorrowedFd<'_>, name: &str) -> Result<Vec<u8>, Errno> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let file = openat(directory, name, flags, Mode::empty())?;
    let mut bytes = Vec::new();
    let mut file = File::from(file).take(FILE_BYTES_MAX as u64 + 1);
    match file.read_to_end(&mut bytes).map_err(errno)? {
        0..=FILE_BYTES_MAX => Ok(bytes),
        _ => Err(Errno::FBIG),
    }
}

/// A memory file with these bytes, sealed against every change.
pub(crate) fn sealed(name: &str, bytes: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let mut file = File::from(memfd_create(name, flags)?);
    file.write_all(bytes).map_err(errno)?;
    let all = SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL;
    fcntl_add_seals(&file, all)?;
    Ok(file.into())
}
