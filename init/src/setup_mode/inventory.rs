//! Describes the disks to the owner. A failing disk can block a read for minutes, so threads read
//! the contents, and init waits for them only briefly.

use disks::drives::data_disk::DRIVE_BYTES_MIN;
use disks::drives::{self, Contents, Drive, Inspection};
use machine::install::Medium;
use protocol::text::os_error;
use setup::calls::Disk;
use std::io;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

/// All disks must respond within this time. It is below the timeouts of the server and the watchdog.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Inventory {
    /// The [`Drive::sequence`] of each disk that has timed out. It is not read again.
    unresponsive: Vec<u64>,
}

impl Inventory {
    /// All disks, with their current contents.
    pub(super) fn disks(&mut self, medium: &Medium) -> Vec<(Disk, Drive)> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let (mut reads, mut disks) = (Vec::new(), Vec::new());
        for drive in drives::list() {
            reads.push((self.start_read(&drive), drive));
        }
        for (read, drive) in reads {
            let left = deadline.saturating_duration_since(Instant::now());
            let found = read.recv_timeout(left).unwrap_or_else(|_| {
                if !self.unresponsive.contains(&drive.sequence) {
                    self.unresponsive.push(drive.sequence);
                }
                Err(io::Error::other("it does not respond"))
            });
            disks.push((describe(&drive, found, medium), drive));
        }
        disks
    }

    fn start_read(&self, drive: &Drive) -> Receiver<io::Result<Inspection>> {
        let (sender, receiver) = mpsc::channel();
        if !self.unresponsive.contains(&drive.sequence) {
            let drive = drive.clone();
            // Without a thread, the channel closes, and the disk counts as unresponsive.
            let _ = std::thread::Builder::new().spawn(move || sender.send(drive.inspect()).is_ok());
        }
        receiver
    }
}

fn describe(drive: &Drive, found: io::Result<Inspection>, medium: &Medium) -> Disk {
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
            disk.id = found.fingerprint;
            disk.contents = found.contents.to_string();
            disk.is_empty = found.contents == Contents::Empty;
        }
        Err(error) => {
            let obstacle = format!("it cannot be read: {}", os_error(&error));
            (disk.obstacle, disk.data_obstacle) = (Some(obstacle.clone()), Some(obstacle));
        }
    }
    disk
}
