//! Describes the disks to the owner. A failing disk can block a read for minutes, so jobs read
//! the contents, and setup waits for them only briefly.

use crate::install::Medium;
use disk_jobs::drives::data_disk::DRIVE_BYTES_MIN;
use disk_jobs::drives::{self, Drive, Inspection};
use disk_jobs::{Cause, Runner};
use serde::{Deserialize, Serialize};
use setup::calls::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

/// All disks must respond within this time. It is below the timeouts of the server and the watchdog.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Inventory {
    /// The [`Drive::sequence`] of each disk that has timed out. It is not read again.
    unresponsive: BTreeSet<u64>,
}

impl Inventory {
    /// All disks, with their current contents.
    pub(super) fn disks(&mut self, jobs: &Runner, medium: &Medium) -> Vec<(Disk, Drive)> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let drives = drives::list();
        let (mut reads, mut results) = (BTreeMap::new(), BTreeMap::new());
        for drive in drives.iter().cloned() {
            if !self.unresponsive.contains(&drive.sequence) {
                let name = drive.name.clone();
                let read = jobs.start(async move |jobs| drive.inspect(jobs).await);
                reads.insert(name, read);
            }
        }
        loop {
            for (name, read) in &mut reads {
                results.extend(read.result().map(|result| (name.clone(), result)));
            }
            reads.retain(|name, _| !results.contains_key(name));
            if reads.is_empty() || Instant::now() >= deadline {
                break;
            }
            jobs.wait(deadline);
        }
        let described = |drive: Drive| {
            let found = results.remove(&drive.name).unwrap_or_else(|| {
                self.unresponsive.insert(drive.sequence);
                Err(io::Error::other("it does not respond").into())
            });
            (describe(&drive, found, medium), drive)
        };
        drives.into_iter().map(described).collect()
    }
}

fn describe(drive: &Drive, found: Result<Inspection, Cause>, medium: &Medium) -> Disk {
    let data_obstacle = if medium.is_boot_disk(drive) {
        Some("it contains the setup image")
    } else if drive.read_only {
        Some("it is write-protected")
    } else {
        (drive.bytes < DRIVE_BYTES_MIN).then_some("it is too small")
    };
    let mut disk = Disk {
        id: String::new(),
        name: drive.name.clone(),
        description: drive.description(),
        bytes: drive.bytes,
        contents: "unknown".into(),
        is_empty: false,
        is_boot_disk: medium.is_boot_disk(drive),
        obstacle: medium.obstacle(drive).map(str::to_owned),
        data_obstacle: data_obstacle.map(str::to_owned),
    };
    match found {
        Ok(found) => {
            disk.id = found.fingerprint();
            disk.contents = found.summary;
            disk.is_empty = found.is_empty;
        }
        Err(error) => {
            let obstacle = format!("it cannot be read: {error}");
            (disk.obstacle, disk.data_obstacle) = (Some(obstacle.clone()), Some(obstacle));
        }
    }
    disk
}
