//! The node's extra disks: answers the `disk` commands, and notices when a disk is mounted or
//! unmounted.

use crate::{Disks, Error};
use node_data::disks::{self as registry, Problem};
use protocol::disks::{DiskCall, RegisteredDisk};
use protocol::inspect::InspectCall;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use system_service::Disk;

/// The interval between checks of the mount points.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Disks {
    /// Answers a `disk` command.
    pub(crate) fn answer_disks(&mut self, call: DiskCall) -> Result<Vec<RegisteredDisk>, Error> {
        let data = self.data.path();
        match &call {
            DiskCall::List => {}
            DiskCall::Add { path, force } => {
                if !self.data.take_approval(&InspectCall::Disks(call.clone())) {
                    return Err(Error::OwnerOnly);
                }
                registry::register(data, Path::new(path), *force)?;
            }
            DiskCall::Drain { disk, is_draining } => {
                registry::set_draining(data, *disk, *is_draining)?;
            }
            DiskCall::Remove { disk } => registry::remove(data, *disk)?,
        }
        self.reload_disks()?;
        Ok(self.disk_entries())
    }

    /// Reads the list of disks again, and applies it.
    pub(crate) fn reload_disks(&mut self) -> Result<(), Error> {
        self.update(registry::list(self.data.path())?);
        Ok(())
    }

    /// Notices disks that were mounted or unmounted.
    pub(crate) fn watch_disks(&mut self) {
        if self.next_check <= Instant::now() {
            self.update(self.disk_entries());
        }
    }

    fn disk_entries(&self) -> Vec<RegisteredDisk> {
        Vec::from_iter(self.all.iter().map(|disk| disk.entry.clone()))
    }

    /// A message for each disk that cannot be used.
    fn warnings(&self) -> Vec<String> {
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
    fn update(&mut self, entries: Vec<RegisteredDisk>) {
        let warned = self.warnings();
        let find = |mut entry: RegisteredDisk| {
            let found = std::fs::symlink_metadata(entry.directory());
            let device = found.ok().map(|found| found.dev());
            let is_unchanged = |known: &&Disk| {
                (known.entry.id, &known.entry.path, known.device) == (entry.id, &entry.path, device)
            };
            let is_settled;
            (entry.problem, is_settled) = match self.all.iter().find(is_unchanged) {
                Some(known) if known.is_settled => (known.entry.problem.clone(), true),
                _ => match self.prepare(&entry) {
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
        for warning in self.warnings().iter().filter(|one| !warned.contains(one)) {
            runtime::warn!("{warning}");
        }
    }

    /// Verifies the disk's identity, and gives its directory to the block-store's user.
    fn prepare(&self, entry: &RegisteredDisk) -> Result<(), Problem> {
        let mount_point = registry::verify(entry, &self.settings.node_key)?;
        node_data::own_directory(
            &mount_point,
            &entry.id.directory(),
            self.settings.store_user,
        )
        .map_err(|errno| Problem::of_call(&entry.directory(), errno))
    }
}
