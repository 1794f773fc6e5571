//! The whole disks of this machine: what they are, what they contain, and how one is erased.
//!
//! [`list`] reads only sysfs, so it neither wakes a disk nor waits for one. Any access to a failing
//! disk can block for minutes, even open(2), so only jobs open one.

mod ata;
pub mod commands;
mod contents;
pub mod data_disk;
mod erase;
pub mod format;
pub mod health;
pub mod mount;
mod mounts;
pub mod named_partitions;
mod partitions;
pub mod reader;
mod region;
mod volume;

pub use commands::{Access, Skipped};
pub use health::Reading;
pub use mounts::Mounts;
pub use reader::Inspection;

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const CLASS: &str = "/sys/class/block";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The unit of the sysfs attribute `size`, whatever the disk's sector size.
const SYSFS_SECTOR_BYTES: u64 = 512;
/// The most characters of a model, a serial number or a label.
const TEXT_CHARS_MAX: usize = 64;
/// The longest text from a job, so that those of all drives fit in a message.
const LINE_CHARS_MAX: usize = 500;

/// A whole disk. Its texts are printable, and may be empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drive {
    /// The name in /dev, such as `sda`. It can change at every boot.
    pub name: String,
    /// The maker's name for it.
    pub model: String,
    /// The serial number.
    pub serial: String,
    /// The capacity.
    pub bytes: u64,
    /// How it is connected.
    pub bus: Bus,
    /// Whether it reports spinning platters. Many USB sticks and virtual disks wrongly do.
    pub rotational: bool,
    /// Whether it reports a removable medium.
    pub removable: bool,
    /// Whether it is write-protected.
    pub read_only: bool,
    /// The size of a logical sector.
    pub sector_bytes: u64,
    /// Whether it or one of its partitions is mounted, or held by the device mapper. The EFI
    /// partition of an appliance is usually not mounted.
    pub in_use: bool,
    /// The kernel's number for this medium, which it does not reuse until the next boot.
    pub sequence: u64,
}

/// How a disk is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of the buses")]
#[derive(Serialize, Deserialize)]
pub enum Bus {
    Sata,
    Nvme,
    Usb,
    Scsi,
    Mmc,
    Virtio,
    Other,
}

impl std::fmt::Display for Bus {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::Sata => "SATA",
            Self::Nvme => "NVMe",
            Self::Usb => "USB",
            Self::Scsi => "SCSI",
            Self::Mmc => "MMC",
            Self::Virtio => "virtio",
            Self::Other => "other",
        })
    }
}

/// All disks with a medium, sorted by name. Optical drives and virtual devices are left out.
pub fn list() -> Vec<Drive> {
    list_in(Path::new(CLASS), &Mounts::read())
}

/// The disks with these names, for a node that shares its host. Unlike [`list`], this leaves out the
/// serial number of a virtio disk, which the kernel would have to request from the device.
pub fn named(names: &[String]) -> Vec<Drive> {
    let (names, mounts) = (BTreeSet::from_iter(names), Mounts::read());
    let directory = |name| Path::new(CLASS).join(name).canonicalize().ok();
    let directories = names.into_iter().filter_map(directory);
    Vec::from_iter(directories.filter_map(|directory| Drive::read_cached(&directory, &mounts)))
}

/// The disk with this name, which may start with `/dev/`.
pub fn find(name: &str) -> Option<Drive> {
    let name = name.trim_prefix("/dev/");
    list().into_iter().find(|drive| drive.name == name)
}

impl Drive {
    /// The device file.
    pub fn path(&self) -> PathBuf {
        Path::new("/dev").join(&self.name)
    }

    /// The capacity, bus, model and serial number: `4.0 TB SATA, WDC WD40EFRX, serial WCC7K1234567`.
    pub fn description(&self) -> String {
        let kind = format!("{} {}", capacity(self.bytes), self.bus);
        let model = Some(self.model.clone()).filter(|model| !model.is_empty());
        let serial = (!self.serial.is_empty()).then(|| format!("serial {}", self.serial));
        Vec::from_iter([Some(kind), model, serial].into_iter().flatten()).join(", ")
    }

    /// A hash that changes if the disk is replaced or reconnected, and at a reboot.
    fn identity(&self) -> std::io::Result<[u8; 32]> {
        let (name, model, serial) = (&self.name, &self.model, &self.serial);
        // The sequence number repeats after a reboot.
        let boot = std::fs::read_to_string(BOOT_ID)?;
        let described = (name, model, serial, self.bytes, self.sequence, boot);
        Ok(blake3::hash(format!("{described:?}").as_bytes()).into())
    }

    /// `directory` is the disk's directory in /sys/devices.
    fn read(directory: &Path, mounts: &Mounts) -> Option<Self> {
        let mut drive = Self::read_cached(directory, mounts)?;
        drive.serial = attribute(directory, "serial").unwrap_or(drive.serial);
        Some(drive)
    }

    /// Reads the attributes that the kernel keeps in memory.
    fn read_cached(directory: &Path, mounts: &Mounts) -> Option<Self> {
        let name = directory.file_name()?.to_str()?.to_owned();
        let text = |file: &str| attribute(directory, file);
        let number = |file: &str| text(file).and_then(|text| text.parse::<u64>().ok());
        let flag = |file: &str| number(file) == Some(1);
        let bus = bus(&name, directory);
        // The USB device is the closest ancestor with a product id.
        let mut ancestors = directory.ancestors();
        let usb = ancestors.find(|one| one.join("idProduct").exists());
        let page = |file: &str| std::fs::read(directory.join(file)).ok();
        let model = (page("device/vpd_pg89").and_then(|page| ata_model(&page)))
            .or_else(|| usb.and_then(|usb| attribute(usb, "product")))
            .or_else(|| text("device/model"))
            .or_else(|| text("device/name"));
        let serial = text("device/serial")
            .or_else(|| printable_bytes(page("device/vpd_pg80")?.get(4..)?))
            .or_else(|| attribute(usb?, "serial"));
        Some(Self {
            model: model.unwrap_or_default(),
            serial: serial.unwrap_or_default(),
            bytes: number("size")?.checked_mul(SYSFS_SECTOR_BYTES)?,
            bus,
            rotational: flag("queue/rotational"),
            removable: flag("removable"),
            read_only: flag("ro"),
            sector_bytes: number("queue/logical_block_size").unwrap_or(512),
            in_use: is_in_use(directory, mounts),
            sequence: number("diskseq").unwrap_or(0),
            name,
        })
    }
}

fn list_in(class: &Path, mounts: &Mounts) -> Vec<Drive> {
    let entries = std::fs::read_dir(class).into_iter().flatten().flatten();
    // Partitions and virtual devices have no `device`; the boot areas of an eMMC are not disks.
    let is_disk = |directory: &PathBuf| {
        directory.join("device").exists() && attribute(directory, "hidden").as_deref() != Some("1")
    };
    let is_usable = |drive: &Drive| {
        let name = &drive.name;
        drive.bytes > 0 && !name.starts_with("sr") && !name.contains("boot")
    };
    let mut drives: Vec<Drive> = entries
        .filter_map(|entry| entry.path().canonicalize().ok())
        .filter(is_disk)
        .filter_map(|directory| Drive::read(&directory, mounts))
        .filter(is_usable)
        .collect();
    drives.sort_by(|one, other| one.name.cmp(&other.name));
    drives
}

fn bus(name: &str, directory: &Path) -> Bus {
    let is_below = |prefix: &str| {
        let mut parts = directory.iter().filter_map(|part| part.to_str());
        parts.any(|part| (part.strip_prefix(prefix)).is_some_and(|n| n.parse::<u32>().is_ok()))
    };
    match name {
        _ if name.starts_with("nvme") => Bus::Nvme,
        _ if name.starts_with("mmcblk") => Bus::Mmc,
        _ if is_below("usb") => Bus::Usb,
        _ if is_below("ata") => Bus::Sata,
        _ if is_below("virtio") => Bus::Virtio,
        _ if name.starts_with("sd") => Bus::Scsi,
        _ => Bus::Other,
    }
}

/// The directories of the partitions that the kernel knows, with their numbers, in order.
fn partition_directories(disk: &Path) -> Vec<(u32, PathBuf)> {
    let entries = std::fs::read_dir(disk).into_iter().flatten().flatten();
    let numbered = |path: PathBuf| Some((attribute(&path, "partition")?.parse().ok()?, path));
    let mut found: Vec<_> = entries.filter_map(|entry| numbered(entry.path())).collect();
    found.sort();
    found
}

fn is_in_use(disk: &Path, mounts: &Mounts) -> bool {
    let is_claimed = |device: &Path| {
        let holders = std::fs::read_dir(device.join("holders"));
        holders.is_ok_and(|mut holders| holders.next().is_some())
            || attribute(device, "dev").is_some_and(|number| mounts.has_device(&number))
    };
    let partitions = partition_directories(disk);
    is_claimed(disk) || partitions.iter().any(|(_, one)| is_claimed(one))
}

/// The model in the SCSI page "ATA Information". The attribute `model` has only 16 characters.
fn ata_model(page: &[u8]) -> Option<String> {
    const IDENTIFY: usize = 60;
    let (words, _) = page.get(IDENTIFY + 54..IDENTIFY + 94)?.as_chunks();
    let swapped: Vec<u8> = words.iter().flat_map(|&[low, high]| [high, low]).collect();
    printable_bytes(&swapped)
}

fn attribute(directory: &Path, file: &str) -> Option<String> {
    printable_bytes(&std::fs::read(directory.join(file)).ok()?)
}

fn printable_bytes(bytes: &[u8]) -> Option<String> {
    printable(&String::from_utf8_lossy(bytes))
}

/// Text from a disk, up to its first NUL, trimmed and shortened. Anything but letters, digits,
/// spaces and ASCII punctuation becomes `?`, so it cannot control a terminal. `None` if it is empty.
fn printable(text: &str) -> Option<String> {
    let text = text.split('\0').next()?.trim();
    let text: String = text
        .chars()
        .take(TEXT_CHARS_MAX)
        .map(printable_char)
        .collect();
    (!text.is_empty()).then_some(text)
}

/// The same for text from a job, which is trusted no more than the disk that it has read.
pub(crate) fn printable_line(text: &str) -> String {
    let mut chars = text.chars().map(printable_char);
    let line: String = chars.by_ref().take(LINE_CHARS_MAX).collect();
    line + chars.next().map_or("", |_| "… and more")
}

fn printable_char(one: char) -> char {
    match one {
        ' '..='~' => one,
        _ if one.is_alphanumeric() => one,
        _ => '?',
    }
}

/// A capacity in the decimal units that are printed on disks: `512 MB`, `4.0 TB`.
pub fn capacity(bytes: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB")];
    let bytes = bytes as f64;
    let unit = units.into_iter().find(|(size, _)| bytes >= size * 0.9995);
    let (size, unit) = unit.unwrap_or((1e3, "kB"));
    let decimals = usize::from(bytes / size < 9.95);
    format!("{:.decimals$} {unit}", bytes / size)
}

#[cfg(test)]
mod tests;
