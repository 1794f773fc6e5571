//! Runs work that waits for a disk in a short-lived process with init's privileges, so that a slow
//! or hung disk never blocks init's loop.

use disks::drives::data_disk::DataDisk;
use disks::drives::{self, Access, Reading};
use protocol::drives::Health;
use protocol::inspect::Inspect;
use protocol::text::os_error;
use protocol::wire;
use serde::{Deserialize, Serialize};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, ExitCode, Stdio};
use std::time::Instant;

/// The `argv[0]` of a job's process. Its argument is the encoded task.
pub const ROLE: &str = "drive-job";
/// The longest summary of a drive's contents, so that those of all drives fit in a message.
const SUMMARY_CHARS_MAX: usize = 500;

/// The work of a job.
#[derive(Serialize, Deserialize)]
pub(super) enum Task {
    /// Reads a drive's health; see [`Access`].
    ReadHealth {
        drive: String,
        was_active: bool,
        may_enable: bool,
        standby_s: Option<u64>,
    },
    ReadContents {
        drive: String,
    },
    /// Changes the [`DataDisk`] with this mount point.
    Change {
        data: PathBuf,
        mount_point: PathBuf,
        change: Change,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum Change {
    /// Also mounts the disk, which grows its file system.
    Format {
        drive: String,
        fingerprint: String,
    },
    Mount {
        partition: PathBuf,
    },
    Unmount {
        partition: Option<PathBuf>,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum Output {
    Done,
    Asleep,
    Health(Health),
    Contents {
        summary: String,
        fingerprint: String,
    },
}

/// A running task.
pub(super) struct Job {
    pub(super) pid: u32,
    pub(super) started: Instant,
    pipe: ChildStdout,
    output: Vec<u8>,
}

impl Job {
    /// Init reaps the process like any orphan, and its SIGCHLD wakes the loop.
    pub(super) fn start(task: &Task) -> Result<Self, String> {
        let task = wire::encode::<Inspect>(task).map_err(|error| error.to_string())?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0(ROLE).arg(hex::encode(task));
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(|error| os_error(&error))?;
        let pipe = child.stdout.take().ok_or("the job has no output")?;
        rustix::io::ioctl_fionbio(&pipe, true).map_err(|errno| os_error(&errno))?;
        Ok(Self {
            pid: child.id(),
            started: Instant::now(),
            pipe,
            output: Vec::new(),
        })
    }

    /// The result, once the process has exited.
    pub(super) fn result(&mut self) -> Option<Result<Output, String>> {
        match self.pipe.read_to_end(&mut self.output) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            _ => {
                let decoded = wire::decode::<Inspect, _>(&self.output);
                Some(decoded.unwrap_or_else(|_| Err("the process was killed".into())))
            }
        }
    }
}

/// The entry of a job's process.
pub fn run(argument: &str) -> ExitCode {
    let task = hex::decode(argument).unwrap_or_default();
    let task = wire::decode::<Inspect, Task>(&task).map_err(|error| error.to_string());
    let result = wire::encode::<Inspect>(&task.and_then(Task::run)).unwrap_or_default();
    let mut pipe = std::io::stdout();
    match pipe.write_all(&result).and_then(|()| pipe.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

impl Task {
    fn run(self) -> Result<Output, String> {
        match self {
            Self::ReadHealth {
                drive,
                was_active,
                may_enable,
                standby_s,
            } => {
                let access = Access {
                    was_active,
                    may_enable,
                    standby_s,
                };
                let found = drives::named(std::slice::from_ref(&drive)).pop();
                let found = found.ok_or_else(|| not_connected(&drive))?;
                Ok(match found.read_health(access)? {
                    Reading::Asleep => Output::Asleep,
                    Reading::Health(health) => Output::Health(health),
                })
            }
            Self::ReadContents { drive } => {
                let found = find(&drive)?.inspect();
                let found =
                    found.map_err(|why| format!("cannot read {drive}: {}", os_error(&why)))?;
                let mut summary = found.contents.to_string();
                if let Some((end, _)) = summary.char_indices().nth(SUMMARY_CHARS_MAX) {
                    summary.replace_range(end.., "… and more");
                }
                Ok(Output::Contents {
                    summary,
                    fingerprint: found.fingerprint,
                })
            }
            Self::Change {
                data,
                mount_point,
                change,
            } => {
                let disk = DataDisk::at(&mount_point).ok_or("not a mount point of a disk")?;
                change.apply(&data, disk).map(|()| Output::Done)
            }
        }
    }
}

impl Change {
    pub(super) fn apply(self, data: &Path, disk: DataDisk) -> Result<(), String> {
        match self {
            Self::Format { drive, fingerprint } => {
                disk.mount(data, &disk.format(data, &find(&drive)?, &fingerprint)?)
            }
            Self::Mount { partition } => disk.mount(data, &partition),
            Self::Unmount { partition } => disk.unmount(partition.as_deref()),
        }
    }
}

fn find(name: &str) -> Result<drives::Drive, String> {
    drives::find(name).ok_or_else(|| not_connected(name))
}

pub(super) fn not_connected(name: &str) -> String {
    format!("{name} is not connected")
}
