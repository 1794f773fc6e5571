//! The extra disks of a node: directories on other file systems, for large blocks. `disks` owns
//! their list, and the `console` service passes the `disk` commands on to it.

use serde::{Deserialize, Serialize};

/// The maximum number of extra disks. Their descriptors travel in one start message.
pub const DISKS_MAX: usize = 24;

/// The prefix of a disk's grant name. The path of its [`DiskId::directory`] follows.
pub const GRANT_PREFIX: &str = "disk:";

/// The memory that the block-store may use for each of its `disks`, mostly for the list of its
/// blocks. The disks share half of the host's memory, and each gets at least 384 MiB.
pub fn memory_bytes_per_disk(disks: usize) -> u64 {
    let host = rustix::system::sysinfo();
    (host.totalram * u64::from(host.mem_unit) / 2 / disks.max(1) as u64).max(384 << 20)
}

/// The random identity of a disk, written as 8 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DiskId(pub u32);

impl DiskId {
    /// The name of the block-store's directory on this disk. It contains the id, so an empty mount
    /// point or another disk cannot be opened in its place.
    pub fn directory(self) -> String {
        format!("blocks-{self}")
    }

    /// Parses 8 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        let id = Self(u32::from_str_radix(text, 16).ok()?);
        (id.to_string() == text).then_some(id)
    }
}

impl std::fmt::Display for DiskId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// A `disk` command. The answer to each is the list of disks afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCall {
    /// No side effect.
    List,
    /// Registers a directory of the host. Needs the approval of the node's owner.
    Add {
        /// An absolute path without symbolic links.
        path: String,
        /// Accepts a directory that shares its file system with the node's other data.
        force: bool,
    },
    /// Starts or cancels moving all blocks off a disk. Harmless to repeat.
    Drain {
        /// The disk.
        disk: DiskId,
        /// `false` cancels.
        is_draining: bool,
    },
    /// Removes a disk from the list, and changes nothing on it. Harmless to repeat.
    Remove {
        /// The disk.
        disk: DiskId,
    },
}

/// An entry in the node's list of disks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredDisk {
    /// Its identity.
    pub id: DiskId,
    /// Where it is mounted: an absolute path.
    pub path: String,
    /// The size of its file system when it was added.
    pub capacity_bytes: u64,
    /// Whether its blocks move to the other disks.
    pub is_draining: bool,
    /// Why it cannot be used, for example "it is not mounted"; `None` if it is at `path`.
    pub problem: Option<String>,
}

impl RegisteredDisk {
    /// The path of the block-store's directory.
    pub fn directory(&self) -> String {
        format!("{}/{}", self.path, self.id.directory())
    }
}
