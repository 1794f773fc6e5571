//! The store's directory on one disk, and the operations that all disks have in common.

use super::names::*;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, RenameFlags, Stat};
use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Number of directories for large blocks, one for each first byte of an id.
const BLOCK_DIRECTORIES: usize = 256;
/// The maximum number of quarantined files kept for the operator. Further ones are removed at once,
/// so that uploads with wrong ids cannot fill the disk.
const QUARANTINED_MAX: usize = 64;

/// A directory. All names are relative to it.
#[derive(Debug)]
pub(crate) struct Directory(pub(super) OwnedFd);

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Directory {
    /// Durably creates the missing directories for block files, and `others`. Removes the
    /// unfinished block files of earlier incarnations.
    pub(super) fn prepare(&self, others: &[&str]) -> Result<(), Errno> {
        let mut created = false;
        for name in [FILES, WRITING, DAMAGED].iter().chain(others) {
            created |= self.make_directory(name)?;
        }
        // One listing instead of 256 mkdirat(2) calls, each of which the sandbox would trap.
        let mut existing = Vec::new();
        self.list_with_types(FILES, |name, kind| {
            // Some file systems do not report the type in a listing.
            if matches!(kind, FileType::Directory | FileType::Unknown) {
                existing.push(format!("{FILES}/{name}"));
            }
        })?;
        let missing: Vec<String> = (0..BLOCK_DIRECTORIES)
            .map(partition_directory)
            .filter(|name| !existing.contains(name))
            .collect();
        for name in &missing {
            // Something other than a directory has this name, and would block all files below it.
            if !self.make_directory(name)? {
                self.quarantine(name, &name.replace('/', "-"))?;
                self.make_directory(name)?;
            }
        }
        if !missing.is_empty() {
            rustix::fs::fsync(self.open_directory(FILES)?)?;
        }
        if created {
            rustix::fs::fsync(self.open_directory(".")?)?;
        }
        let mut leftovers = Vec::new();
        self.list(WRITING, |name| leftovers.push(name.to_owned()))?;
        for name in leftovers {
            self.remove(&format!("{WRITING}/{name}"))?;
        }
        Ok(())
    }

    fn make_directory(&self, name: &str) -> Result<bool, Errno> {
        match rustix::fs::mkdirat(&self.0, name, Mode::RWXU) {
            Ok(()) => Ok(true),
            Err(Errno::EXIST) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    pub(super) fn open_directory(&self, name: &str) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(&self.0, name, flags, Mode::empty())
    }

    pub(super) fn open_file(&self, name: &str, access: OFlags) -> Result<OwnedFd, Errno> {
        let flags = access | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(&self.0, name, flags, Mode::RUSR | Mode::WUSR)
    }

    /// Opens a file; `None` if it does not exist.
    pub(super) fn open_if_exists(
        &self,
        name: &str,
        access: OFlags,
    ) -> Result<Option<OwnedFd>, Errno> {
        match self.open_file(name, access) {
            Ok(file) => Ok(Some(file)),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => Err(errno),
        }
    }

    /// Removes a file. Returns whether it existed.
    pub(super) fn remove(&self, name: &str) -> Result<bool, Errno> {
        match rustix::fs::unlinkat(&self.0, name, AtFlags::empty()) {
            Ok(()) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    /// Calls `visit` for each name in `directory` except `.` and `..`, in arbitrary order. Only
    /// this store creates names here.
    pub(super) fn list(&self, directory: &str, mut visit: impl FnMut(&str)) -> Result<(), Errno> {
        self.list_with_types(directory, |name, _| visit(name))
    }

    fn list_with_types(
        &self,
        directory: &str,
        mut visit: impl FnMut(&str, FileType),
    ) -> Result<(), Errno> {
        let mut entries = Dir::new(self.open_directory(directory)?)?;
        while let Some(entry) = entries.read() {
            let entry = entry?;
            match entry.file_name().to_str() {
                Ok("." | "..") | Err(_) => {}
                Ok(name) => visit(name, entry.file_type()),
            }
        }
        Ok(())
    }

    /// Moves a file to `damaged/`. Returns whether it existed.
    pub(super) fn quarantine(&self, name: &str, quarantined: &str) -> Result<bool, Errno> {
        let (quarantined, flags) = (format!("{DAMAGED}/{quarantined}"), RenameFlags::empty());
        match rustix::fs::renameat_with(&self.0, name, &self.0, quarantined, flags) {
            Ok(()) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    /// Whether `damaged/` has room for another file.
    pub(super) fn can_quarantine(&self) -> Result<bool, Errno> {
        let mut count = 0;
        self.list(DAMAGED, |_| count += 1)?;
        Ok(count < QUARANTINED_MAX)
    }

    /// Uses `O_PATH` and fstat(2), so that the sandbox profile needs no further system call.
    pub(super) fn stat(&self, name: &str) -> Result<Option<Stat>, Errno> {
        let file = self.open_if_exists(name, OFlags::PATH)?;
        file.map(rustix::fs::fstat).transpose()
    }

    /// Renames a file. Fails with `EEXIST` if `to` exists.
    pub(super) fn rename_new(&self, from: &str, to: &str) -> Result<(), Errno> {
        let rename = |flags| rustix::fs::renameat_with(self, from, self, to, flags);
        match rename(RenameFlags::NOREPLACE) {
            // NFS and others do not support this flag. Checking first is equivalent, because only
            // this store creates names here.
            Err(Errno::INVAL) => match self.stat(to)? {
                Some(_) => Err(Errno::EXIST),
                None => rename(RenameFlags::empty()),
            },
            other => other,
        }
    }
}

/// Whether the error means a lack of space, descriptors or memory, and not a faulty disk.
pub(crate) fn is_shortage(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::NOSPC | Errno::DQUOT | Errno::MFILE | Errno::NFILE | Errno::NOMEM
    )
}
