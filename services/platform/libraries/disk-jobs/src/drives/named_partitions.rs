//! The partitions whose GPT names the kernel shows in sysfs.

use std::path::Path;

/// A partition that the kernel knows.
pub struct Partition {
    /// Its name in /dev.
    pub device: String,
    /// The name of its drive.
    pub disk: String,
    /// Its GPT name.
    pub label: String,
}

/// All partitions with a GPT name, sorted by device.
pub fn partitions(class: &Path) -> Vec<Partition> {
    let entries = std::fs::read_dir(class).into_iter().flatten().flatten();
    let mut all: Vec<Partition> = entries
        .filter_map(|entry| {
            let uevent = std::fs::read_to_string(entry.path().join("uevent")).ok()?;
            let label = uevent
                .lines()
                .find_map(|line| line.strip_prefix("PARTNAME="))?;
            // The entry is a link to …/block/DISK/PARTITION.
            let target = entry.path().canonicalize().ok()?;
            let disk = target.parent()?.file_name()?.to_str()?;
            Some(Partition {
                device: entry.file_name().to_str()?.to_owned(),
                disk: disk.to_owned(),
                label: label.to_owned(),
            })
        })
        .collect();
    all.sort_by(|one, other| one.device.cmp(&other.device));
    all
}
