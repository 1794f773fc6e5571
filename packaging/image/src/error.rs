//! The errors of this crate.

use crate::{SIZE_BYTES_MAX, SIZE_BYTES_MIN};
use protocol::text::os_error;
use std::path::{Path, PathBuf};

/// One variant per step that can fail.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading or writing a file.
    #[error("{}: {}", .0.display(), os_error(.1))]
    File(PathBuf, std::io::Error),
    /// The kernel build failed, or the kernel is damaged.
    #[error("{0}")]
    Kernel(String),
    /// The packages with the firmware are unavailable.
    #[error(
        "cannot download Debian's packages firmware-realtek, intel-microcode and amd64-microcode: install them, or use --firmware DIRECTORY or --no-firmware"
    )]
    Firmware,
    /// Signing with `ssh-keygen`.
    #[error("cannot sign: {0}")]
    Signature(String),
    /// Signing with `sbsign`.
    #[error("cannot sign for Secure Boot: {0}")]
    SecureBoot(String),
    /// The program is not a static x86-64 ELF file.
    #[error("cannot put the program into the image: {0}")]
    Program(&'static str),
    /// Compressing the initramfs.
    #[error("cannot compress the initramfs: {}", os_error(.0))]
    Initramfs(std::io::Error),
    /// The stub is not a PE file, or has no room for more sections.
    #[error("cannot use the EFI stub: {0}")]
    Stub(&'static str),
    /// Creating the partition table or the EFI partition.
    #[error("cannot create the {}: {}", .0, os_error(.1))]
    Disk(&'static str, String),
    /// The requested size of the disk, in bytes, is out of range.
    #[error("invalid disk size of {} MiB: it must be between {} MiB and {} TiB",
        .0 >> 20, SIZE_BYTES_MIN >> 20, SIZE_BYTES_MAX >> 40)]
    Size(u64),
}

impl Error {
    pub(crate) fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::File(path.to_owned(), error)
    }
}
