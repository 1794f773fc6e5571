//! The extra disks of an appliance. Each has one partition, whose GPT name says where it is
//! mounted, so sysfs alone identifies it, whatever the name of its device.
//!
//! If the data partition is encrypted, so is each disk for blocks. Its LUKS passphrase is in a file
//! in [`KEYS`].

use super::named_partitions::{Partition, partitions};
use super::{CLASS, Mounts};
use crate::layout::{BACKUP_NAME, DATA_BYTES_MIN, EXTRA_NAME_PREFIX};
use protocol::disks::DiskId;
use protocol::drives::BACKUP_MOUNT_POINT;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The directory of the mount points.
pub const MOUNT_POINTS: &str = "/disks";
/// The directory in the data directory with a file for each disk that this node has formatted. The
/// file is empty if the disk is not encrypted. It outlives `disk remove`, so the disk can return.
const KEYS: &str = "disk-keys";
/// Room for the partition tables and a LUKS header.
pub const DRIVE_BYTES_MIN: u64 = DATA_BYTES_MIN + (8 << 20);

/// An extra disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataDisk {
    /// A disk for blocks.
    Blocks(DiskId),
    /// Any disk for backups. It is never encrypted, because it must outlive this machine's keys.
    Backups,
}

/// Where the kernel has found a [`DataDisk`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// What the partition's name says.
    pub disk: DataDisk,
    /// The [`super::Drive::name`].
    pub drive: String,
    /// The device name of the partition.
    pub partition: String,
}

/// The extra disks that are connected, including those of other nodes. Reads only sysfs.
pub fn connected() -> Vec<Location> {
    let location = |partition: Partition| {
        let disk = match partition.label.strip_prefix(EXTRA_NAME_PREFIX) {
            Some(id) => DataDisk::Blocks(DiskId::parse(id)?),
            None => (partition.label == BACKUP_NAME).then_some(DataDisk::Backups)?,
        };
        Some(Location {
            disk,
            drive: partition.disk,
            partition: partition.device,
        })
    };
    let partitions = partitions(Path::new(CLASS));
    partitions.into_iter().filter_map(location).collect()
}

/// The extra disks that are mounted.
pub fn mounted(mounts: &Mounts) -> Vec<DataDisk> {
    let points = mounts.points_in(Path::new(MOUNT_POINTS));
    Vec::from_iter(points.iter().filter_map(|point| DataDisk::at(point)))
}

impl DataDisk {
    /// A disk for blocks with a random id.
    pub fn generate() -> Self {
        Self::Blocks(DiskId(u32::from_le_bytes(runtime::random())))
    }

    /// The disk that has this mount point.
    pub fn at(mount_point: &Path) -> Option<Self> {
        let name = mount_point.strip_prefix(MOUNT_POINTS).ok()?.to_str()?;
        let blocks = DiskId::parse(name).map(Self::Blocks);
        blocks.or((mount_point == Self::Backups.mount_point()).then_some(Self::Backups))
    }

    /// `/disks/ID`, or `/disks/backup`.
    pub fn mount_point(self) -> PathBuf {
        match self {
            Self::Blocks(id) => Path::new(MOUNT_POINTS).join(id.to_string()),
            Self::Backups => BACKUP_MOUNT_POINT.into(),
        }
    }

    /// Whether the node in `data` has formatted this disk for its blocks.
    pub fn belongs_to(self, data: &Path) -> bool {
        self.key_file(data).is_some_and(|file| file.exists())
    }

    /// The name of its partition, and of its dm-crypt mapping.
    pub(super) fn name(self) -> String {
        match self {
            Self::Blocks(id) => format!("{EXTRA_NAME_PREFIX}{id}"),
            Self::Backups => BACKUP_NAME.into(),
        }
    }

    pub(super) fn key_file(self, data: &Path) -> Option<PathBuf> {
        match self {
            Self::Blocks(id) => Some(data.join(KEYS).join(id.to_string())),
            Self::Backups => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_identify_their_disks() {
        for disk in [DataDisk::Blocks(DiskId(0xab)), DataDisk::Backups] {
            assert_eq!(DataDisk::at(&disk.mount_point()), Some(disk));
            assert!(disk.name().len() <= 36);
        }
        for other in ["/disks", "/disks/ab", "/mnt/000000ab", "/disks/000000ab/x"] {
            assert_eq!(DataDisk::at(other.as_ref()), None);
        }
    }
}
