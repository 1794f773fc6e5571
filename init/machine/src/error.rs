//! Errors that stop a machine from booting. Each is shown on the screen and the serial line, with a
//! remedy.

use crate::layout::{DATA_BYTES_MIN, DATA_NAME, EFI_NAME};
use rustix::io::Errno;
use std::fmt;

/// One variant per step that can fail.
#[derive(Debug)]
pub enum Error {
    /// Mounting a file system.
    Mount(String, Errno),
    /// Replacing the initial root.
    Root(Errno),
    /// Copying, sealing or executing the program.
    Program(String),
    /// No disk with Trousseau partitions has appeared in time.
    NoDisk,
    /// None of these disks can be identified as the one that has booted.
    UnknownOrigin(String),
    /// The disk has no data partition.
    NoDataPartition(String),
    /// Reading or writing the partition table.
    Table(String),
    /// The disk is too small.
    TooSmall(u64),
    /// The data partition has other content.
    Foreign(String),
    /// Reading or writing the disk.
    Disk(String, std::io::Error),
    /// Growing the data file system.
    Grow(Errno),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mount(what, errno) => write!(f, "mounting {what}: {errno}"),
            Self::Root(errno) => write!(f, "replacing the initial root: {errno}"),
            Self::Program(why) => write!(f, "the program: {why}"),
            Self::NoDisk => write!(
                f,
                "no disk has a partition named {EFI_NAME}: check that the disk is connected, and that `trousseau image` has written its content"
            ),
            Self::UnknownOrigin(disks) => write!(
                f,
                "the disk from which this machine has booted cannot be identified among {disks}: connect only one Trousseau disk, and boot from it"
            ),
            Self::NoDataPartition(disk) => write!(
                f,
                "{disk} has no partition named {DATA_NAME}: write a new image of `trousseau image` to it"
            ),
            Self::Table(why) => write!(f, "partition table: {why}"),
            Self::TooSmall(bytes) => write!(
                f,
                "the data partition has only {} MiB and needs {} MiB: use a larger disk",
                bytes >> 20,
                DATA_BYTES_MIN >> 20
            ),
            Self::Foreign(device) => write!(
                f,
                "{device} contains data of another system, and is not changed; to delete that data, write zeros over its first MiB"
            ),
            Self::Disk(what, error) => write!(f, "{what}: {error}"),
            Self::Grow(errno) => write!(f, "growing the data file system: {errno}"),
        }
    }
}

impl std::error::Error for Error {}
