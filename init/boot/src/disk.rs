//! Finds the machine's partitions by GPT name, and prepares the data partition at first boot.

use crate::layout::{BLANK_BYTES, DATA_BYTES_MIN, DATA_NAME, EFI_NAME};
use crate::table;
use disk_jobs::Runner;
use disk_jobs::crypt::RecoveryKey;
use disk_jobs::drives::named_partitions::{Partition, partitions};
use disk_jobs::ext4::{self, Content};
use machine::EncryptedData;
use machine::Error;
use machine::mounts::DATA;
use node_config::NodeConfig;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A disk with a Trousseau EFI partition. Devices are named as in /sys/class/block and /dev.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Disk {
    pub(crate) name: String,
    pub(crate) efi: String,
    pub(crate) data: Option<String>,
    /// The size of a sector.
    sector_bytes: u64,
}

impl Disk {
    fn data_partition(&self) -> Result<&String, Error> {
        let data = self.data.as_ref();
        data.ok_or_else(|| Error::NoDataPartition(self.name.clone()))
    }
}

/// The disks in `class` (/sys/class/block) that have a Trousseau EFI partition.
pub(crate) fn all(class: &Path) -> Vec<Disk> {
    let partitions = partitions(class);
    let disk = |efi: &Partition| {
        let data = partitions
            .iter()
            .find(|one| one.label == DATA_NAME && one.disk == efi.disk);
        let sector = class.join(&efi.disk).join("queue/logical_block_size");
        let sector = std::fs::read_to_string(sector).unwrap_or_default();
        Disk {
            name: efi.disk.clone(),
            efi: efi.device.clone(),
            data: data.map(|data| data.device.clone()),
            sector_bytes: sector.trim().parse().unwrap_or(512),
        }
    };
    let efi = partitions.iter().filter(|one| one.label == EFI_NAME);
    efi.map(disk).collect()
}

/// The result of [`prepare`].
pub(crate) struct Prepared {
    /// A message for the operator if a file system was created.
    pub(crate) note: Option<String>,
    /// Set if the partition is encrypted. It is not mounted until it is unlocked.
    pub(crate) encrypted: Option<EncryptedData>,
}

/// Extends the data partition to the end of the disk, creates its file system if it has none,
/// mounts it at [`DATA`] and grows the file system. A new file system is encrypted if `node_toml`
/// asks for that. Before that, `recovery_key` must show the operator the key that it returns.
pub(crate) fn prepare(
    jobs: &Runner,
    boot_disk: &Disk,
    node_toml: std::io::Result<String>,
    recovery_key: impl FnOnce() -> std::io::Result<RecoveryKey>,
) -> Result<Prepared, Error> {
    let data = boot_disk.data_partition()?;
    let path = Path::new("/dev").join(&boot_disk.name);
    let disk_error = |what: &str| {
        let what = what.to_owned();
        move |error| Error::Disk(what, error)
    };
    let disk = File::options().read(true).write(true).open(&path);
    let disk = disk.map_err(disk_error(&boot_disk.name))?;
    if table::grow(&disk, boot_disk.sector_bytes)? {
        disk_jobs::reread_partitions(&disk)
            .map_err(|errno| Error::Table(format!("the kernel cannot reread it: {errno}")))?;
    }
    drop(disk);
    let device = Path::new("/dev").join(data);
    let partition = File::options().read(true).write(true).open(&device);
    let mut partition = partition.map_err(disk_error(data))?;
    let bytes = partition.seek(SeekFrom::End(0)).map_err(disk_error(data))?;
    if bytes < DATA_BYTES_MIN {
        return Err(Error::TooSmall(bytes));
    }
    let mut first = vec![0; BLANK_BYTES];
    partition
        .read_exact_at(&mut first, 0)
        .map_err(disk_error(data))?;
    let created = |kind: &str| {
        let gib = bytes as f64 / f64::from(1 << 30);
        format!("first boot: created the {kind} on {data}, {gib:.1} GiB")
    };
    let (note, encrypted) = match ext4::content(&first) {
        Content::Trousseau => (None, None),
        Content::Encrypted => (
            None,
            Some(EncryptedData::open(jobs, &device, &boot_disk.efi)?),
        ),
        Content::Blank => {
            let text = text_for_first_boot(node_toml)?;
            if wants_encryption(&text)? {
                let key = recovery_key().map_err(disk_error("cannot generate a recovery key"))?;
                let encrypted = EncryptedData::create(jobs, &device, &boot_disk.efi, &text, &key)?;
                (Some(created("encrypted data file system")), Some(encrypted))
            } else {
                ext4::format(&partition)
                    .map_err(disk_error("cannot create the data file system"))?;
                (Some(created("data file system")), None)
            }
        }
        Content::Foreign => return Err(Error::Foreign(data.clone())),
    };
    drop(partition);
    if encrypted.is_none() {
        ext4::mount_and_grow(&device, Path::new(DATA), bytes)?;
    }
    Ok(Prepared { note, encrypted })
}

/// An unreadable file stops the first boot, because it may ask for encryption.
fn text_for_first_boot(node_toml: std::io::Result<String>) -> Result<String, Error> {
    match node_toml {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        other => other.map_err(|error| Error::Disk("cannot read node.toml".into(), error)),
    }
}

/// An invalid file that mentions encryption stops the first boot: a clear partition could not be
/// encrypted later, and a file inside an encrypted one could not be corrected.
fn wants_encryption(node_toml: &str) -> Result<bool, Error> {
    let mut settings = node_toml.lines().filter_map(|line| line.split('#').next());
    match NodeConfig::parse(node_toml) {
        Ok(node) => Ok(node.disk.encrypt == Some(true)),
        Err(error) if settings.any(|line| line.contains("encrypt")) => {
            Err(Error::InvalidConfig(error))
        }
        Err(_) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use std::os::unix::fs::symlink;

    /// A /sys/class/block with these partitions: disk, device, name.
    fn class(partitions: &[(&str, &str, &str)]) -> tempfile::TempDir {
        let sys = tempfile::tempdir().unwrap();
        let class = sys.path().join("class");
        std::fs::create_dir(&class).unwrap();
        for (disk, device, name) in partitions {
            let disk = sys.path().join("devices/block").join(disk);
            std::fs::create_dir_all(disk.join(device)).unwrap();
            let uevent = format!("DEVTYPE=partition\nPARTN=1\nPARTNAME={name}\n");
            std::fs::write(disk.join(device).join("uevent"), uevent).unwrap();
            symlink(disk.join(device), class.join(device)).unwrap();
        }
        sys
    }

    fn disks_in(partitions: &[(&str, &str, &str)]) -> Vec<Disk> {
        all(&class(partitions).path().join("class"))
    }

    #[test]
    fn both_partitions_are_on_one_disk() {
        let found = disks_in(&[
            ("sda", "sda1", DATA_NAME),
            ("vdb", "vdb1", EFI_NAME),
            ("vdb", "vdb2", DATA_NAME),
            ("vdc", "vdc1", EFI_NAME),
        ]);
        let found: Vec<_> = found
            .iter()
            .map(|one| (&*one.efi, one.data.as_deref(), one.sector_bytes))
            .collect();
        assert_eq!(found, [("vdb1", Some("vdb2"), 512), ("vdc1", None, 512)]);
    }

    #[test]
    fn invalid_file_never_leaves_a_disk_unencrypted() {
        for (text, expected) in [
            ("[disk]\nencrypt = true", Some(true)),
            ("[disk]\nencrypt = false", Some(false)),
            ("name = # encrypt later", Some(false)),
            ("[disk]\nencrypted = true", None),
            ("name = \n[disk]\nencrypt = true", None),
        ] {
            assert_eq!(wants_encryption(text).ok(), expected, "{text}");
        }
    }

    #[test]
    fn first_boot_accepts_a_missing_file_but_not_an_unreadable_one() {
        let text = |kind: std::io::ErrorKind| text_for_first_boot(Err(kind.into()));
        assert_eq!(text(std::io::ErrorKind::NotFound).unwrap(), "");
        assert!(text(std::io::ErrorKind::Other).is_err());
    }

    #[test]
    fn disks_without_both_partitions_are_refused() {
        assert_eq!(disks_in(&[("sda", "sda1", "EFI")]), []);
        let found = disks_in(&[("sda", "sda1", EFI_NAME), ("sdb", "sdb1", DATA_NAME)]);
        let data = found.first().unwrap().data_partition();
        assert!(matches!(data, Err(Error::NoDataPartition(disk)) if disk == "sda"));
    }
}
