//! Finds the disks that hold a directory, from the mount table and sysfs alone.

use super::{CLASS, attribute};
use std::path::{Path, PathBuf};

/// The most layers of device mapper and RAID that are followed.
const LAYERS_MAX: usize = 8;

/// The mount table of this process (proc_pid_mountinfo(5)).
pub struct Mounts(pub(super) String);

struct Mount<'a> {
    /// `MAJOR:MINOR`.
    device: &'a str,
    point: PathBuf,
    source: &'a str,
}

impl Mounts {
    /// Reads the table.
    pub fn read() -> Self {
        let bytes = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        Self(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The names of the whole disks below the file system of `path`, which must be canonical. Empty
    /// for a file system without a block device, such as ZFS or NFS.
    pub fn disks_of(&self, path: &Path) -> Vec<String> {
        let directory = self.mount_of(path).and_then(|mount| {
            let by_number = Path::new("/sys/dev/block")
                .join(mount.device)
                .canonicalize();
            // The device number of btrfs is not that of a disk.
            by_number.ok().or_else(|| {
                let source = Some(mount.source).filter(|source| source.starts_with("/dev/"))?;
                let source = Path::new(source).canonicalize().ok()?;
                Path::new(CLASS)
                    .join(source.file_name()?)
                    .canonicalize()
                    .ok()
            })
        });
        directory.map_or_else(Vec::new, |directory| disks_below(&directory, LAYERS_MAX))
    }

    /// The mount points directly in `directory`.
    pub fn points_in(&self, directory: &Path) -> Vec<PathBuf> {
        let points = self.all().map(|mount| mount.point);
        points
            .filter(|one| one.parent() == Some(directory))
            .collect()
    }

    /// Whether the device `MAJOR:MINOR` is mounted.
    pub(super) fn has_device(&self, device: &str) -> bool {
        self.all().any(|mount| mount.device == device)
    }

    /// Of several mounts on one point, the last is visible.
    fn mount_of(&self, path: &Path) -> Option<Mount<'_>> {
        let above = self.all().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }

    fn all(&self) -> impl Iterator<Item = Mount<'_>> {
        self.0.lines().filter_map(|line| {
            let (mount, file_system) = line.split_once(" - ")?;
            let mut fields = mount.split(' ');
            Some(Mount {
                device: fields.nth(2)?,
                point: fields.nth(1)?.replace("\\040", " ").into(),
                source: file_system.split(' ').nth(1)?,
            })
        })
    }
}

/// `device` is the sysfs directory of a disk, a partition or a virtual device.
fn disks_below(device: &Path, layers: usize) -> Vec<String> {
    let whole = match attribute(device, "partition") {
        Some(_) => device.parent().unwrap_or(device),
        None => device,
    };
    let lower = std::fs::read_dir(whole.join("slaves"))
        .into_iter()
        .flatten();
    let lower = lower.filter_map(|entry| entry.ok()?.path().canonicalize().ok());
    let lower: Vec<PathBuf> = lower.collect();
    if lower.is_empty() || layers == 0 {
        let name = whole.file_name().and_then(|name| name.to_str());
        return Vec::from_iter(name.map(str::to_owned));
    }
    let below = |one: &PathBuf| disks_below(one, layers - 1);
    lower.iter().flat_map(below).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_on_the_closest_and_latest_mount() {
        let mounts = Mounts(
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
             2 1 8:17 / /mnt/a\\040b rw shared:1 - ext4 /dev/sdb1 rw\n\
             3 2 0:40 / /mnt/a\\040b rw - btrfs /dev/sdc rw\n"
                .into(),
        );
        let source = |path: &str| mounts.mount_of(path.as_ref()).unwrap().source;
        assert_eq!(source("/mnt/a b/blocks"), "/dev/sdc");
        assert_eq!(source("/mnt/a bc"), "/dev/sda1");
    }

    #[test]
    fn a_mapped_device_is_on_the_disks_of_its_parts() {
        let sys = tempfile::tempdir().unwrap();
        let at = |path: &str| sys.path().join(path);
        for directory in ["sda/sda2", "dm-0/slaves"] {
            std::fs::create_dir_all(at(directory)).unwrap();
        }
        std::fs::write(at("sda/sda2/partition"), "2\n").unwrap();
        std::os::unix::fs::symlink(at("sda/sda2"), at("dm-0/slaves/sda2")).unwrap();
        assert_eq!(disks_below(&at("dm-0"), LAYERS_MAX), ["sda"]);
    }
}
