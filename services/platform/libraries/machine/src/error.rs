//! Errors that stop a machine from booting. Each is shown on the screen and the serial line, with a
//! remedy.

use crate::layout::{DATA_BYTES_MIN, DATA_NAME, EFI_NAME, REINSTALL_FILE};
use protocol::text::os_error;
use rustix::io::Errno;

/// One variant per step that can fail.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Mounting a file system.
    #[error("cannot mount {}: {}", .0, os_error(.1))]
    Mount(String, Errno),
    /// Switching to the new root.
    #[error("cannot switch from the initramfs to the new root: {}", os_error(.0))]
    Root(Errno),
    /// Reading, sealing or executing the program.
    #[error("cannot load the program: {}", os_error(.0))]
    Program(String),
    /// No Trousseau disk appeared in time.
    #[error(
        "no disk has a partition named {EFI_NAME}: check that the disk is connected and contains an image from `trousseau node image`"
    )]
    NoDisk,
    /// None of these disks can be identified as the boot disk.
    #[error(
        "cannot identify the boot disk among {0}: connect only one Trousseau disk, and boot from it"
    )]
    UnknownBootDisk(String),
    /// A setup stick has booted, and cannot start the node on these disks.
    #[error(
        "Trousseau is already installed on {0}: remove the setup stick, which delays or prevents its start; to install again, create the file {REINSTALL_FILE} on the stick"
    )]
    Installed(String),
    /// The disk has no data partition.
    #[error(
        "{0} has no partition named {DATA_NAME}: write a new image from `trousseau node image` to it"
    )]
    NoDataPartition(String),
    /// Reading or writing the partition table.
    #[error("cannot update the partition table: {}", os_error(.0))]
    Table(String),
    /// The data partition is too small; its size is in bytes.
    #[error("the data partition has only {} MiB and needs {} MiB: use a larger disk",
        .0 >> 20, DATA_BYTES_MIN >> 20)]
    TooSmall(u64),
    /// The data partition contains another system's data.
    #[error(
        "{0} contains data of another system and was left unchanged; to delete that data, overwrite its first MiB with zeros"
    )]
    Foreign(String),
    /// `node.toml` may ask for encryption, but cannot be read.
    #[error(
        "{0}; correct the file on the EFI partition, because it decides whether the disk is encrypted"
    )]
    InvalidConfig(node_config::ConfigError),
    /// Reading or writing the disk.
    #[error("{}: {}", .0, os_error(.1))]
    Disk(String, std::io::Error),
    /// Mounting or growing the data file system.
    #[error(transparent)]
    FileSystem(#[from] disk_jobs::ext4::Error),
}
