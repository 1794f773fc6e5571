//! The extra disks of an appliance. Each has one partition, whose GPT name says where it is
//! mounted, so sysfs alone identifies it, whatever the name of its device.
//!
//! If the data partition is encrypted, so is each disk for blocks. Its LUKS passphrase is in a file
//! in [`KEYS`]. All functions that take `data` wait for the disk; errors are messages for the
//! operator.

use super::named_partitions::{Partition, partitions};
use super::{CLASS, Drive, Mounts, NewPartition, PartitionKind, erase};
use crate::crypt::{self, Header, VolumeKey};
use crate::ext4;
use crate::layout::{BACKUP_NAME, DATA_BYTES_MIN, EXTRA_NAME_PREFIX};
use protocol::disks::DiskId;
use protocol::drives::BACKUP_MOUNT_POINT;
use protocol::text::os_error;
use rustix::fs::{major, minor};
use rustix::mount::{UnmountFlags, unmount};
use std::fs::{DirBuilder, File};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

/// The directory of the mount points.
pub const MOUNT_POINTS: &str = "/disks";
/// The directory in the data directory with a file for each disk that this node has formatted. The
/// file is empty if the disk is not encrypted. It outlives `disk remove`, so the disk can return.
const KEYS: &str = "disk-keys";
/// Room for the partition tables and a LUKS header.
pub const DRIVE_BYTES_MIN: u64 = DATA_BYTES_MIN + (8 << 20);
/// The service that used a disk must release it within this time.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// An extra disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
    /// The [`Drive::name`].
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
    pub fn generate() -> Result<Self, String> {
        let id = getrandom::u32().map_err(|error| error.to_string())?;
        Ok(Self::Blocks(DiskId(id)))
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

    /// Erases `drive` as [`erase`] does, and makes it this disk. Returns its partition.
    pub fn format(self, data: &Path, drive: &Drive, fingerprint: &str) -> Result<PathBuf, String> {
        if drive.bytes < DRIVE_BYTES_MIN {
            return Err(super::EraseError::TooSmall(drive.name.clone()).to_string());
        }
        let partition = NewPartition {
            name: &self.name(),
            kind: PartitionKind::Data,
            bytes: None,
        };
        let erased = erase(drive, fingerprint, &[partition]).map_err(|why| why.to_string())?;
        let partition = erased.into_iter().next().unwrap_or_default();
        self.create_file_system(data, &partition)
            .map_err(|error| format!("cannot format {}: {}", drive.name, os_error(&error)))?;
        Ok(partition)
    }

    /// The key file comes last, so a disk that [`Self::belongs_to`] the node is complete.
    fn create_file_system(self, data: &Path, partition: &Path) -> io::Result<()> {
        let open = |device: &Path| File::options().read(true).write(true).open(device);
        let Some(key_file) = self.key_file(data) else {
            return ext4::format(&open(partition)?);
        };
        if !is_encrypted(data)? {
            ext4::format(&open(partition)?)?;
            return write_key_file(&key_file, b"");
        }
        let mut random = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *random).map_err(|error| io::Error::other(error.to_string()))?;
        let passphrase = Zeroizing::new(hex::encode(random.as_slice()));
        let key = VolumeKey::generate()?;
        Header::new(&self.name(), &key)?.create(&open(partition)?, &key, passphrase.as_bytes())?;
        let decrypted = crypt::open(&self.name(), partition, &key)?;
        let formatted = open(&decrypted).and_then(|device| ext4::format(&device));
        crypt::close(&self.name()).and(formatted)?;
        write_key_file(&key_file, passphrase.as_bytes())
    }

    /// Unlocks and mounts `partition`. The first time, this grows the file system, which takes
    /// minutes on a large hard disk.
    pub fn mount(self, data: &Path, partition: &Path) -> Result<(), String> {
        let context = |error| format!("cannot open {}: {}", partition.display(), os_error(&error));
        let device = self.unlock(data, partition).map_err(context)?;
        let bytes = File::open(&device).and_then(|mut file| file.seek(SeekFrom::End(0)));
        let (bytes, target) = (bytes.map_err(context)?, self.mount_point());
        std::fs::create_dir_all(&target).map_err(context)?;
        let mounted = ext4::mount_and_grow(&device, &target, bytes)
            .and_then(|()| ext4::skip_inode_table_zeroing(&target));
        mounted.map_err(|error| {
            let _ = self.unmount(None);
            error.to_string()
        })
    }

    /// The device with the file system.
    fn unlock(self, data: &Path, partition: &Path) -> io::Result<PathBuf> {
        let passphrase = self.key_file(data).map(std::fs::read).transpose()?;
        let passphrase = Zeroizing::new(passphrase.unwrap_or_default());
        if passphrase.is_empty() {
            return Ok(partition.into());
        }
        let file = File::open(partition)?;
        let key = Header::read(&file)?.unlock(&file, &passphrase)?;
        let key = key.ok_or_else(|| io::Error::other("this node's key does not unlock it"))?;
        // A mapping is left if the disk was unplugged while a service had it open.
        let _ = crypt::close(&self.name());
        crypt::open(&self.name(), partition, &key)
    }

    /// Unmounts the disk, and waits until nothing uses its `partition`, if that is still connected.
    pub fn unmount(self, partition: Option<&Path>) -> Result<(), String> {
        // Detached, because a service has its own mount of the disk until it restarts.
        let _ = unmount(self.mount_point(), UnmountFlags::DETACH);
        let _ = std::fs::remove_dir(self.mount_point());
        let is_busy = |result: io::Result<()>| {
            result.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
        };
        let mut exclusive = File::options();
        exclusive.read(true).custom_flags(libc::O_EXCL);
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while is_busy(crypt::close(&self.name()))
            || partition.is_some_and(|device| is_busy(exclusive.open(device).map(drop)))
        {
            if Instant::now() > deadline {
                return Err("the disk is still in use".into());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// The name of its partition, and of its dm-crypt mapping.
    fn name(self) -> String {
        match self {
            Self::Blocks(id) => format!("{EXTRA_NAME_PREFIX}{id}"),
            Self::Backups => BACKUP_NAME.into(),
        }
    }

    fn key_file(self, data: &Path) -> Option<PathBuf> {
        match self {
            Self::Blocks(id) => Some(data.join(KEYS).join(id.to_string())),
            Self::Backups => None,
        }
    }
}

/// dm-crypt is the only target of an appliance's device mapper.
fn is_encrypted(data: &Path) -> io::Result<bool> {
    let device = data.metadata()?.dev();
    Path::new(&format!(
        "/sys/dev/block/{}:{}/dm",
        major(device),
        minor(device)
    ))
    .try_exists()
}

fn write_key_file(path: &Path, passphrase: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    // Several disks can be formatted at once.
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(passphrase)?;
    file.sync_all()?;
    std::fs::rename(temporary, path)?;
    Ok(rustix::fs::syncfs(file)?)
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
