//! Atomic, durable replacement of one file: a power cut leaves the old content or the new one.
//!
//! The new file is written under a temporary name in the same directory, and synced. Then it is
//! renamed, and the directory is synced. After an error, the temporary file may remain.

use rustix::fs::{Mode, OFlags, fsync, openat, renameat};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::BorrowedFd;
use std::path::Path;

/// Replaces a file by way of `NAME.new`. Only its owner can read it. Calls openat, write, fsync and
/// renameat.
pub fn replace(directory: BorrowedFd<'_>, name: &str, bytes: &[u8]) -> Result<(), Errno> {
    let temporary = format!("{name}.new");
    let flags =
        OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let mode = Mode::RUSR | Mode::WUSR;
    let mut file = File::from(openat(directory, &temporary, flags, mode)?);
    file.write_all(bytes)
        .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
    fsync(&file)?;
    renameat(directory, &temporary, directory, name)?;
    fsync(directory)
}

/// Replaces `path` with `file`, which the caller has written at `temporary` with the owner and mode
/// of its choice. Calls fsync, rename and openat.
pub fn commit(file: &File, temporary: &Path, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use std::os::unix::fs::{MetadataExt, symlink};

    #[test]
    fn replacement_is_private_and_follows_no_link() {
        let root = tempfile::tempdir().unwrap();
        let (directory, path) = (File::open(&root).unwrap(), root.path().join("key"));
        fs::write(&path, "the old key").unwrap();
        replace(directory.as_fd(), "key", b"new").unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        symlink(&path, root.path().join("key.new")).unwrap();
        assert_eq!(replace(directory.as_fd(), "key", b"x"), Err(Errno::LOOP));
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
