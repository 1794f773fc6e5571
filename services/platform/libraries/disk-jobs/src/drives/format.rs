//! The job `drive-format`: erases a confirmed drive, and gives it partitions and a file system.

use super::data_disk::{DRIVE_BYTES_MIN, DataDisk};
use super::erase::erase;
use super::{Drive, Inspection};
use crate::crypt::{self, Header, VolumeKey};
use crate::table::{self, NewPartition, PartitionKind};
use crate::{Error, Runner, ext4};
use rustix::fs::{major, minor};
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The text of the job's manifest.
pub const MANIFEST: &str = include_str!("../../manifests/drive-format.toml");

#[derive(Serialize, Deserialize)]
struct Task {
    drive: String,
    confirmed: Inspection,
    purpose: Purpose,
}

#[derive(Serialize, Deserialize)]
enum Purpose {
    System { efi_bytes: u64 },
    Extra { disk: DataDisk, data: PathBuf },
}

impl jobs::Task for Task {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Result<Vec<PathBuf>, Error>;
}

impl Drive {
    /// Erases the drive if it still has this [`Inspection::fingerprint`], and gives it the blank
    /// partitions of a system disk.
    pub async fn make_system_disk(
        &self,
        jobs: &Runner,
        fingerprint: &str,
        efi_bytes: u64,
    ) -> Result<(), Error> {
        let purpose = Purpose::System { efi_bytes };
        self.format(jobs, fingerprint, purpose).await.map(drop)
    }

    /// Erases it likewise, makes it `disk` of the node in `data`, and mounts it.
    pub async fn make_extra_disk(
        &self,
        jobs: &Runner,
        fingerprint: &str,
        disk: DataDisk,
        data: &Path,
    ) -> Result<(), Error> {
        if self.bytes < DRIVE_BYTES_MIN {
            return Err(Error::TooSmall(self.name.clone()));
        }
        let purpose = Purpose::Extra {
            disk,
            data: data.into(),
        };
        let partition = self.format(jobs, fingerprint, purpose).await?.pop();
        disk.mount(jobs, data, &partition.unwrap_or_default()).await
    }

    async fn format(
        &self,
        jobs: &Runner,
        fingerprint: &str,
        purpose: Purpose,
    ) -> Result<Vec<PathBuf>, Error> {
        let name = || self.name.clone();
        if self.read_only {
            return Err(Error::ReadOnly(name()));
        }
        let found = self.inspect(jobs).await;
        let found = found.map_err(|why| Error::Read(name(), why))?;
        let confirmed = found.confirm(fingerprint);
        let task = Task {
            drive: name(),
            confirmed: confirmed.ok_or_else(|| Error::Changed(name()))?,
            purpose,
        };
        let result = jobs.run(&task).await;
        result.map_err(|why| Error::Format(name(), why))?
    }
}

/// The entry point of the job.
pub fn run(given: runtime::Given) -> Result<(), jobs::Error> {
    jobs::serve(given, |task: Task| match task.purpose {
        Purpose::System { efi_bytes } => {
            let partitions = table::system_partitions(efi_bytes, None);
            erase(&task.drive, &task.confirmed, &partitions)
        }
        Purpose::Extra { disk, data } => {
            let partition = NewPartition {
                name: &disk.name(),
                kind: PartitionKind::Data,
                bytes: None,
            };
            let devices = erase(&task.drive, &task.confirmed, &[partition])?;
            for device in &devices {
                create_file_system(disk, &data, device)
                    .map_err(|why| Error::Format(task.drive.clone(), why.into()))?;
            }
            Ok(devices)
        }
    })
}

/// The key file comes last, so a disk that [`DataDisk::belongs_to`] the node is complete.
fn create_file_system(disk: DataDisk, data: &Path, partition: &Path) -> io::Result<()> {
    let open = |device: &Path| File::options().read(true).write(true).open(device);
    let Some(key_file) = disk.key_file(data) else {
        return ext4::format(&open(partition)?);
    };
    if !is_encrypted(data)? {
        ext4::format(&open(partition)?)?;
        return write_key_file(&key_file, b"");
    }
    let passphrase = Zeroizing::new(hex::encode(runtime::random::<32>()));
    let key = VolumeKey::generate();
    Header::new(&disk.name(), &key)?.create(&open(partition)?, &key, passphrase.as_bytes())?;
    let decrypted = crypt::open(&disk.name(), partition, &key)?;
    let formatted = open(&decrypted).and_then(|device| ext4::format(&device));
    crypt::close(&disk.name()).and(formatted)?;
    write_key_file(&key_file, passphrase.as_bytes())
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
    file_trees::atomic::commit(&file, &temporary, path)?;
    // The directory may be new, too.
    Ok(rustix::fs::syncfs(file)?)
}
