//! Keeps the extra disks of an appliance mounted: mounts a wanted disk when it appears, and
//! unmounts one that has disappeared or is no longer wanted.

use disk_jobs::drives::data_disk::{self, DataDisk, Location};
use disk_jobs::drives::{Drive, Mounts};
use disk_jobs::{Error, Operation, Runner};
use std::path::{Path, PathBuf};

pub(super) struct Mounter {
    jobs: Runner,
    data: PathBuf,
    running: Vec<Running>,
    /// The disks that could not be mounted. Each is tried again after it has been reconnected.
    failed: Vec<(DataDisk, String)>,
}

pub(super) struct Running {
    pub(super) disk: DataDisk,
    /// The name of its drive; empty if that has disappeared.
    pub(super) drive: String,
    /// Whether an operator is adding the disk.
    pub(super) is_new: bool,
    pub(super) job: Operation<Result<(), Error>>,
}

pub(super) enum Change {
    Format { drive: Drive, fingerprint: String },
    Mount { partition: PathBuf },
    Unmount { partition: Option<PathBuf> },
}

impl Mounter {
    pub(super) fn new(jobs: &Runner, data: &Path) -> Self {
        Self {
            jobs: jobs.clone(),
            data: data.into(),
            running: Vec::new(),
            failed: Vec::new(),
        }
    }

    pub(super) fn running(&self) -> &[Running] {
        &self.running
    }

    /// Starts the jobs that make `wanted` the mounted disks. Returns whether all are connected.
    pub(super) fn reconcile(&mut self, wanted: &[DataDisk]) -> bool {
        let (connected, mounts) = (data_disk::connected(), Mounts::read());
        let mounted = data_disk::mounted(&mounts);
        let locations = |disk: DataDisk| connected.iter().filter(move |one| one.disk == disk);
        self.failed
            .retain(|(disk, drive)| locations(*disk).any(|one| one.drive == *drive));
        for &disk in &mounted {
            let drives = mounts.disks_of(&disk.mount_point());
            let location = locations(disk).find(|one| drives.contains(&one.drive));
            if !self.is_running(disk) && (location.is_none() || !wanted.contains(&disk)) {
                let drive = location.map_or("", |one| &one.drive);
                let partition = location.map(device);
                self.start(disk, drive, Change::Unmount { partition }, false);
            }
        }
        for &disk in wanted {
            let is_untried = |one: &&Location| !self.failed.contains(&(disk, one.drive.clone()));
            if !self.is_running(disk)
                && !mounted.contains(&disk)
                && let Some(location) = locations(disk).find(is_untried)
            {
                let partition = device(location);
                self.start(disk, &location.drive, Change::Mount { partition }, false);
            }
        }
        wanted.iter().all(|disk| locations(*disk).next().is_some())
    }

    pub(super) fn start(&mut self, disk: DataDisk, drive: &str, change: Change, is_new: bool) {
        let data = self.data.clone();
        let job = self.jobs.start(async move |jobs| match change {
            Change::Format { drive, fingerprint } => {
                drive.make_extra_disk(jobs, &fingerprint, disk, &data).await
            }
            Change::Mount { partition } => disk.mount(jobs, &data, &partition).await,
            Change::Unmount { partition } => disk.unmount(jobs, partition).await,
        });
        self.running.push(Running {
            disk,
            drive: drive.into(),
            is_new,
            job,
        });
    }

    /// Removes a job that has ended, and returns it with its result.
    pub(super) fn next_ended(&mut self) -> Option<(Running, Result<(), crate::Error>)> {
        let mut jobs = self.running.iter_mut().enumerate();
        let (index, result) = jobs.find_map(|(index, one)| Some((index, one.job.result()?)))?;
        let ended = self.running.swap_remove(index);
        let attempt = (ended.disk, ended.drive.clone());
        self.failed.retain(|failed| *failed != attempt);
        self.failed.extend(result.is_err().then_some(attempt));
        Some((ended, result.map_err(Into::into)))
    }

    pub(super) fn forget_failures(&mut self) {
        self.failed.clear();
    }

    pub(super) fn is_running(&self, disk: DataDisk) -> bool {
        self.running.iter().any(|one| one.disk == disk)
    }
}

/// The device file of a partition.
pub(super) fn device(location: &Location) -> PathBuf {
    Path::new("/dev").join(&location.partition)
}
