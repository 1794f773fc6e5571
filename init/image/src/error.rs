//! The errors of this crate.

use std::fmt;
use std::path::{Path, PathBuf};

/// One variant per step that can fail.
#[derive(Debug)]
pub enum Error {
    /// Reading or writing a file.
    File(PathBuf, std::io::Error),
    /// Building the kernel has failed, or its file is damaged.
    Kernel(String),
    /// The program to embed is not an x86-64 ELF file that needs no interpreter.
    Program(&'static str),
    /// The programs cannot be compressed.
    Initramfs(std::io::Error),
    /// The stub is not a PE file, or has no room for more sections.
    Stub(&'static str),
    /// The partition table or the EFI partition cannot be created.
    Disk(&'static str, String),
    /// The requested size of the disk, in bytes, is out of range.
    Size(u64),
}

impl Error {
    pub(crate) fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::File(path.to_owned(), error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path, error) => write!(f, "{}: {error}", path.display()),
            Self::Kernel(why) => write!(f, "the kernel: {why}"),
            Self::Initramfs(error) => write!(f, "the programs cannot be compressed: {error}"),
            Self::Program(why) => write!(f, "the program to put into the image: {why}"),
            Self::Stub(why) => write!(f, "the EFI stub: {why}"),
            Self::Disk(what, why) => write!(f, "{what}: {why}"),
            Self::Size(bytes) => write!(
                f,
                "a disk of {} MiB: from {} MiB to {} TiB is possible",
                bytes >> 20,
                crate::SIZE_BYTES_MIN >> 20,
                crate::SIZE_BYTES_MAX >> 40
            ),
        }
    }
}

impl std::error::Error for Error {}
