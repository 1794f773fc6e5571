//! The job `drive-mount`: maps, mounts, grows and unmounts an extra disk.

use super::data_disk::DataDisk;
use crate::crypt::{self, Volume, VolumeKey};
use crate::{Error, Runner, ext4};
use rustix::mount::{UnmountFlags, unmount};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

/// The text of the job's manifest.
pub const MANIFEST: &str = include_str!("../../manifests/drive-mount.toml");
/// The service that used a disk must release it within this time.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
enum Task {
    Mount(DataDisk, PathBuf, Option<VolumeKey>),
    Unmount(DataDisk, Option<PathBuf>),
}

impl jobs::Task for Task {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Result<(), Error>;
}

impl DataDisk {
    /// Unlocks and mounts `partition`. The first time, this grows the file system, which takes
    /// minutes on a large hard disk.
    pub async fn mount(self, jobs: &Runner, data: &Path, partition: &Path) -> Result<(), Error> {
        let key = self.key(jobs, data, partition).await;
        let task = Task::Mount(self, partition.into(), key.map_err(cannot_open(partition))?);
        jobs.run(&task).await.map_err(Error::Mount)?
    }

    /// Unmounts the disk, and waits until nothing uses its `partition`, if that is still connected.
    pub async fn unmount(self, jobs: &Runner, partition: Option<PathBuf>) -> Result<(), Error> {
        let task = Task::Unmount(self, partition);
        jobs.run(&task).await.map_err(Error::Mount)?
    }

    /// `None` if the disk is not encrypted.
    async fn key(
        self,
        jobs: &Runner,
        data: &Path,
        partition: &Path,
    ) -> io::Result<Option<VolumeKey>> {
        let passphrase = self.key_file(data).map(std::fs::read).transpose()?;
        let passphrase = Zeroizing::new(passphrase.unwrap_or_default());
        if passphrase.is_empty() {
            return Ok(None);
        }
        let key = Volume::new(partition).unlock(jobs, &passphrase).await?;
        let key = key.ok_or_else(|| io::Error::other("this node's key does not unlock it"));
        key.map(Some)
    }
}

/// The entry point of the job.
pub fn run(given: runtime::Given) -> Result<(), jobs::Error> {
    jobs::serve(given, |task| match task {
        Task::Mount(disk, partition, key) => attach(disk, &partition, key),
        Task::Unmount(disk, partition) => detach(disk, partition.as_deref()),
    })
}

fn attach(disk: DataDisk, partition: &Path, key: Option<VolumeKey>) -> Result<(), Error> {
    let context = cannot_open(partition);
    let device = match key {
        None => partition.into(),
        Some(key) => {
            // A mapping is left if the disk was unplugged while a service had it open.
            let _ = crypt::close(&disk.name());
            crypt::open(&disk.name(), partition, &key).map_err(context)?
        }
    };
    let bytes = File::open(&device).and_then(|mut file| file.seek(SeekFrom::End(0)));
    let (bytes, target) = (bytes.map_err(context)?, disk.mount_point());
    std::fs::create_dir_all(&target).map_err(context)?;
    let mounted = ext4::mount_and_grow(&device, &target, bytes)
        .and_then(|()| ext4::skip_inode_table_zeroing(&target));
    mounted.map_err(|error| {
        let _ = detach(disk, None);
        Error::Mount(error.into())
    })
}

fn detach(disk: DataDisk, partition: Option<&Path>) -> Result<(), Error> {
    // Detached, because a service has its own mount of the disk until it restarts.
    let _ = unmount(disk.mount_point(), UnmountFlags::DETACH);
    let _ = std::fs::remove_dir(disk.mount_point());
    let is_busy = |result: io::Result<()>| {
        result.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
    };
    let mut exclusive = File::options();
    exclusive.read(true).custom_flags(libc::O_EXCL);
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    while is_busy(crypt::close(&disk.name()))
        || partition.is_some_and(|device| is_busy(exclusive.open(device).map(drop)))
    {
        if Instant::now() > deadline {
            return Err(Error::StillInUse);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn cannot_open(partition: &Path) -> impl Fn(io::Error) -> Error + Copy {
    move |why| Error::Open(partition.display().to_string(), why.into())
}
