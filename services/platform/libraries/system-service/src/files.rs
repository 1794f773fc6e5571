//! Small files of the data directory: whole reads, atomic replacement, and sealed copies in memory.

use rustix::fs::{MemfdFlags, Mode, OFlags, SealFlags, fcntl_add_seals, memfd_create, openat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub use file_trees::atomic::replace;

/// The maximum size of these files in bytes.
pub const FILE_BYTES_MAX: usize = 64 * 1024;

/// Reads a whole file, at most [`FILE_BYTES_MAX`] (`EFBIG` for a longer one). A symbolic link is
/// not followed (`ELOOP`).
pub fn read(directory: BorrowedFd<'_>, name: &str) -> Result<Vec<u8>, Errno> {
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
pub fn sealed(name: &str, bytes: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let mut file = File::from(memfd_create(name, flags)?);
    file.write_all(bytes).map_err(errno)?;
    let all = SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL;
    fcntl_add_seals(&file, all)?;
    Ok(file.into())
}

/// Opens a file for reading and writing, and creates it if it is absent.
pub fn open_or_create(directory: BorrowedFd<'_>, name: &str) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    match openat(directory, name, flags, Mode::empty()) {
        Err(Errno::NOENT) => {}
        other => return other,
    }
    let mode = Mode::RUSR | Mode::WUSR;
    let file = openat(directory, name, flags | OFlags::CREATE, mode)?;
    // This makes the new file's directory entry durable. Without it, a power cut could lose the
    // file with everything that is written into it.
    rustix::fs::fsync(directory)?;
    Ok(file)
}

/// The error number of a failed system call.
pub fn errno(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}

/// Changes whenever a file is written or replaced: its inode, and the time of the inode's last
/// change.
pub type Version = (u64, i64, i64);

/// The [`Version`] of the file at `path`.
pub fn version(path: &Path) -> std::io::Result<Version> {
    let file = path.metadata()?;
    Ok((file.ino(), file.ctime(), file.ctime_nsec()))
}

/// Opens a subdirectory, which must not be a symbolic link.
pub fn subdirectory(directory: BorrowedFd<'_>, name: &str) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    openat(directory, name, flags, Mode::empty())
}
