//! The file operations of a log, and their implementation with system calls.

use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::Errno;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// Direct I/O needs offsets, lengths and buffers aligned to this size.
const PAGE_BYTES: usize = 4096;
/// New files are filled with writes of this size.
const FILL_BYTES: usize = 256 << 10;

/// The directory of a log.
pub trait Directory: Send + 'static {
    /// The type of its files.
    type File: File;

    /// The names of all files.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Opens an existing file.
    fn open(&self, name: &str) -> io::Result<Self::File>;
    /// Creates a file of `bytes` zeros and syncs it, so that later syncs change no file metadata.
    /// The file's name may not be durable yet.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Self::File>;
    /// Renames a file, replacing any file with the new name. Durable on return.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// An open file.
pub trait File: Send + Sync + 'static {
    /// Writes all of `bytes` at offset `at`.
    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()>;
    /// Makes all written data durable. After an error the state of the disk is unknown.
    fn sync(&self) -> io::Result<()>;
    /// Reads `length` bytes at offset `at`, or fewer at the end of the file.
    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Reads the whole file from the disk, not from the page cache: after a write error the kernel
    /// marks the pages clean, so the cache shows data that the disk never received.
    fn read_disk(&self) -> io::Result<Vec<u8>>;
}

/// A directory on a real file system.
pub struct OnDisk {
    path: PathBuf,
    directory: OwnedFd,
}

/// A file on a real file system.
pub struct OnDiskFile {
    file: OwnedFd,
    /// The same file opened for direct I/O; `None` if the file system does not support it.
    direct: Option<OwnedFd>,
}

impl OnDisk {
    /// Opens the directory at `path`; creates it if it does not exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        match std::fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = rustix::fs::openat(rustix::fs::CWD, path, flags, Mode::empty())?;
        Ok(Self {
            path: path.into(),
            directory,
        })
    }

    fn open_with(&self, name: &str, flags: OFlags) -> io::Result<OnDiskFile> {
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        let file = rustix::fs::openat(&self.directory, name, flags | OFlags::RDWR, mode)?;
        let direct = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::DIRECT;
        let direct = rustix::fs::openat(&self.directory, name, direct, Mode::empty());
        Ok(OnDiskFile {
            file,
            direct: match direct {
                Ok(direct) => Some(direct),
                Err(Errno::INVAL) => None,
                Err(errno) => return Err(errno.into()),
            },
        })
    }
}

impl Directory for OnDisk {
    type File = OnDiskFile;

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<OnDiskFile> {
        self.open_with(name, OFlags::empty())
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<OnDiskFile> {
        let file = self.open_with(name, OFlags::CREATE | OFlags::TRUNC)?;
        let zeros = vec![0; FILL_BYTES];
        let mut at = 0;
        while at < bytes {
            let rest = usize::try_from(bytes - at).unwrap_or(FILL_BYTES);
            let chunk = zeros.get(..rest.min(FILL_BYTES)).unwrap_or(&zeros);
            file.write(chunk, at)?;
            at += chunk.len() as u64;
        }
        // fsync, not fdatasync: the length and the allocated blocks must be durable, too.
        rustix::fs::fsync(&file.file)?;
        Ok(file)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        rustix::fs::renameat(&self.directory, from, &self.directory, to)?;
        Ok(rustix::fs::fsync(&self.directory)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        // Removed by path, because `unlinkat` could also remove directories and the seccomp profile
        // never allows it.
        std::fs::remove_file(self.path.join(name))
    }
}

impl File for OnDiskFile {
    fn write(&self, mut bytes: &[u8], mut at: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = rustix::io::pwrite(&self.file, bytes, at)?;
            if written == 0 {
                return Err(Errno::NOSPC.into());
            }
            at += written as u64;
            bytes = bytes.get(written..).unwrap_or_default();
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::fdatasync(&self.file)?)
    }

    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let filled = read_full(&self.file, &mut bytes, at)?;
        bytes.truncate(filled);
        Ok(bytes)
    }

    fn read_disk(&self) -> io::Result<Vec<u8>> {
        let length = rustix::fs::seek(&self.file, rustix::fs::SeekFrom::End(0))?;
        let length = usize::try_from(length).map_err(|_| Errno::FBIG)?;
        // Rounds up to whole pages, plus one page for alignment.
        let mut bytes = vec![0; length.next_multiple_of(PAGE_BYTES) + PAGE_BYTES];
        let start = bytes.as_ptr().align_offset(PAGE_BYTES).min(PAGE_BYTES);
        // Also drops clean pages from the cache, so that later reads see the disk's content. Dirty
        // and in-use pages stay, so this alone does not suffice.
        rustix::fs::fadvise(&self.file, 0, None::<NonZeroU64>, Advice::DontNeed)?;
        let buffer = bytes.get_mut(start..).unwrap_or_default();
        let buffer_bytes = buffer.len() / PAGE_BYTES * PAGE_BYTES;
        let buffer = buffer.get_mut(..buffer_bytes).unwrap_or_default();
        let filled = match &self.direct {
            Some(direct) => match read_full(direct, buffer, 0) {
                // Some file systems accept the flag O_DIRECT and refuse only the read.
                Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => {
                    read_full(&self.file, buffer, 0)?
                }
                filled => filled?,
            },
            None => read_full(&self.file, buffer, 0)?,
        };
        bytes.truncate(start + filled);
        bytes.drain(..start);
        Ok(bytes)
    }
}

/// Reads until `buffer` is full or the file ends.
fn read_full(file: &OwnedFd, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        let count = rustix::io::pread(file, rest, at + filled as u64)?;
        filled += count;
        // The end of the file. Direct I/O would refuse a further read at an unaligned offset.
        if count == 0 || !count.is_multiple_of(PAGE_BYTES) {
            break;
        }
    }
    Ok(filled)
}
