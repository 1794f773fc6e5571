//! The node's extra disks: answers the `disk` commands, notices when a disk is mounted or
//! unmounted, and restarts the block-store with the disks that are present.
//!
//! [`register`] and [`list`] also work before the node's first start.

mod registry;
#[cfg(test)]
mod tests;

pub(crate) use registry::is_in_use;
pub use registry::{list, register};

use crate::data::{FIRST_USER, own_directory};
use crate::{Config, Error, Init};
use protocol::cluster::NodeKey;
use protocol::disks::{DiskCall, RegisteredDisk};
use protocol::inspect::InspectCall;
use protocol::text::os_error;
use rustix::io::Errno;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The interval between checks of the mount points.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

const OWNER_ONLY: &str =
    "only the node's owner can add a directory; run `trousseau disk add DIR` on its host";

/// A registered disk, as init has last found it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// Its entry in the list.
    pub entry: RegisteredDisk,
    /// The device number of the block-store's directory; `None` if that does not exist.
    pub device: Option<u64>,
    /// Whether the last result of [`prepare`] stands until the device changes.
    is_settled: bool,
}

/// Why a disk cannot be used.
#[derive(Debug)]
struct Problem {
    message: String,
    errno: Option<Errno>,
}

impl Problem {
    fn new(message: impl Into<String>) -> Self {
        let (message, errno) = (message.into(), None);
        Self { message, errno }
    }

    fn of_call(context: &str, errno: Errno) -> Self {
        let (message, errno) = (format!("{context}: {}", os_error(&errno)), Some(errno));
        Self { message, errno }
    }

    /// After an I/O error, each attempt would block init's loop while the kernel retries.
    fn ends_attempts(&self) -> bool {
        self.errno == Some(Errno::IO)
    }
}

/// The extra disks of a running node.
pub(crate) struct Disks {
    key: NodeKey,
    pub(crate) all: Vec<Disk>,
    next_check: Instant,
}

impl Disks {
    pub(crate) fn open(config: &Config, key: NodeKey) -> Result<Self, Error> {
        let mut disks = Self {
            key,
            all: Vec::new(),
            next_check: Instant::now(),
        };
        disks.update(config, list(config.data.path()).map_err(Error::Failed)?);
        Ok(disks)
    }

    /// When [`Init::watch_disks`] must next run.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        (!self.all.is_empty()).then_some(self.next_check)
    }

    /// The total size of the disks, including missing ones.
    pub(crate) fn capacity_bytes(all: &[Disk]) -> u64 {
        let sizes = all.iter().map(|disk| disk.entry.capacity_bytes);
        sizes.fold(0, u64::saturating_add)
    }

    /// A message for each disk that cannot be used.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let warning = |Disk { entry, .. }: &Disk| {
            let problem = entry.problem.as_ref()?;
            Some(format!("disk {} is missing: {problem}", entry.path))
        };
        self.all.iter().filter_map(warning).collect()
    }

    /// Looks for each of `entries` at its path.
    ///
    /// A disk in use must be able to spin down, so it is read only if its device number has
    /// changed. The block-store's mount keeps the inode for that stat(2) in memory.
    fn update(&mut self, config: &Config, entries: Vec<RegisteredDisk>) {
        let find = |mut entry: RegisteredDisk| {
            let found = std::fs::symlink_metadata(entry.directory());
            let device = found.ok().map(|found| found.dev());
            let is_unchanged = |known: &&Disk| {
                (known.entry.id, &known.entry.path, known.device) == (entry.id, &entry.path, device)
            };
            let is_settled;
            (entry.problem, is_settled) = match self.all.iter().find(is_unchanged) {
                Some(known) if known.is_settled => (known.entry.problem.clone(), true),
                _ => match prepare(config, &entry, &self.key) {
                    Ok(()) => (None, true),
                    Err(problem) => (Some(problem.message.clone()), problem.ends_attempts()),
                },
            };
            Disk {
                entry,
                device,
                is_settled,
            }
        };
        self.all = entries.into_iter().map(find).collect();
        self.next_check = Instant::now() + CHECK_INTERVAL;
    }
}

/// Verifies the disk's identity, and gives its directory to the block-store's user.
fn prepare(config: &Config, entry: &RegisteredDisk, key: &NodeKey) -> Result<(), Problem> {
    let mount_point = registry::verify(entry, key)?;
    let policy = &config.guests.policy;
    let store = policy.all().into_iter().find(|manifest| manifest.disks);
    let user = store.filter(|_| config.root);
    let user = user.map(|manifest| manifest.host_user(FIRST_USER));
    own_directory(&mount_point, &entry.id.directory(), user)
        .map_err(|errno| Problem::of_call(&entry.directory(), errno))
}

/// The name of the empty file with which the node's owner approves exactly this call.
pub fn approval_file(call: &DiskCall) -> String {
    crate::configuration::approval_of(&InspectCall::Disks(call.clone()))
}

impl Init {
    /// Answers a `disk` command. An error is a message for the operator.
    pub(crate) fn answer_disks(&mut self, call: DiskCall) -> Result<Vec<RegisteredDisk>, String> {
        let data = self.config.data.path();
        match &call {
            DiskCall::List => {}
            DiskCall::Add { path, force } => {
                if std::fs::remove_file(data.join(approval_file(&call))).is_err() {
                    return Err(OWNER_ONLY.into());
                }
                register(data, Path::new(path), *force)?;
            }
            DiskCall::Drain { disk, is_draining } => {
                registry::set_draining(data, *disk, *is_draining)?;
            }
            DiskCall::Remove { disk } => registry::remove(data, *disk)?,
        }
        if call != DiskCall::List {
            self.reload_disks()?;
        }
        Ok(self.disk_entries())
    }

    /// Reads the list of disks again, and applies it.
    pub(crate) fn reload_disks(&mut self) -> Result<(), String> {
        self.apply_disks(list(self.config.data.path())?)
    }

    /// Notices disks that were mounted or unmounted.
    pub(crate) fn watch_disks(&mut self) {
        if self.disks.deadline().is_some_and(|at| at <= Instant::now())
            && let Err(why) = self.apply_disks(self.disk_entries())
        {
            self.log.error(why);
        }
    }

    fn disk_entries(&self) -> Vec<RegisteredDisk> {
        Vec::from_iter(self.disks.all.iter().map(|disk| disk.entry.clone()))
    }

    fn apply_disks(&mut self, entries: Vec<RegisteredDisk>) -> Result<(), String> {
        let (before, warned) = (self.disks.all.clone(), self.disks.warnings());
        self.disks.update(&self.config, entries);
        if self.disks.all == before || self.stopping.is_some() {
            return Ok(());
        }
        for warning in self.disks.warnings() {
            if !warned.contains(&warning) {
                self.log.warn(warning);
            }
        }
        let applied = self
            .daemons
            .set_disks(&self.config, &self.identity, &self.disks.all);
        applied.map_err(|error| format!("cannot apply the list of disks: {error}"))
    }
}
