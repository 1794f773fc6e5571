//! Upgrade restarts: detects a newly installed program, and records the outcome of the last
//! upgrade.

use rustix::fs::stat;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The installed program, which may by now differ from the running one.
pub struct InstalledProgram {
    path: PathBuf,
    /// The device and inode numbers of the running program.
    running: (u64, u64),
}

impl InstalledProgram {
    /// `running` is the running executable, which was started from `path`.
    pub fn new(path: PathBuf, running: &File) -> std::io::Result<Self> {
        let running = running.metadata()?;
        Ok(Self {
            path,
            running: (running.dev(), running.ino()),
        })
    }

    /// Whether the file has been replaced. A running program's file cannot be written (ETXTBSY in
    /// open(2)), so an installation always creates a new file.
    pub(crate) fn is_replaced(&self) -> bool {
        stat(&self.path).is_ok_and(|file| (file.st_dev, file.st_ino) != self.running)
    }
}

/// The outcome of this node's last upgrade restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UpgradeOutcome {
    /// See [`protocol::start::ProcessMessage::Renew`].
    pub number: u64,
    /// Why the upgrade was rolled back; `None` if it succeeded.
    pub failed: Option<String>,
}

/// The file in which an appliance keeps the restart number across a reboot.
const RESTART_NUMBER_FILE: &str = "renewal";

impl UpgradeOutcome {
    /// Reads the restart number after an appliance reboots. `failed` is the reason for a rollback.
    pub fn after_restart(data: &Path, failed: Option<String>) -> Self {
        let number = std::fs::read_to_string(data.join(RESTART_NUMBER_FILE));
        let number = number.ok().and_then(|text| text.trim().parse().ok());
        Self {
            number: number.unwrap_or(0),
            failed,
        }
    }

    /// Saves the restart number before an appliance reboots.
    pub(crate) fn before_restart(data: &Path, number: u64) -> std::io::Result<()> {
        std::fs::write(data.join(RESTART_NUMBER_FILE), format!("{number}\n"))
    }

    /// Returns `(completed, failed)`: `(number, 0)` after a successful upgrade, and `(0, number)`
    /// after a rollback.
    pub fn numbers(&self) -> (u64, u64) {
        match self.failed {
            None => (self.number, 0),
            Some(_) => (0, self.number),
        }
    }
}
