//! disks: the system service that keeps the list of extra disks, the health of the drives, and the
//! key of an encrypted appliance.
//!
//! It reads only sysfs and the node's own files. The jobs of `disk-jobs` access the drives and the
//! TPM. It keeps running while the node has an extra or an encrypted disk.
#![forbid(unsafe_code)]

mod drives;
mod error;
mod extra;
mod lock;

pub use drives::{Readings, add_drive};
pub use error::Error;

use disk_jobs::Runner;
use jobs::TaskFile;
use lock::DiskLock;
use machine::EncryptedData;
use node_data::DataDir;
use protocol::cluster::NodeKey;
use protocol::inspect::{InspectAnswer, InspectCall};
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::time::Instant;
use system_service::{
    Call, Disk, Error as Failure, Init, Next, Service, SystemService, WakeUp, or_refused,
};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// What the service keeps between its processes. The boot stage writes the first one, and takes the
/// key from the last.
pub type State = (Option<EncryptedData>, Settings, Readings);

/// What never changes while a node runs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The absolute path of the data directory.
    #[serde(with = "system_service::any_path")]
    pub data: PathBuf,
    /// The node's public key.
    pub node_key: NodeKey,
    /// The user of the block-store; `None` if the node does not run as root.
    pub store_user: Option<u32>,
}

struct Disks {
    init: Init,
    settings: Settings,
    data: DataDir,
    /// The extra disks, and when their mount points are next checked.
    all: Vec<Disk>,
    next_check: Instant,
    drives: drives::Drives,
    disk_lock: Option<DiskLock>,
}

/// Runs the service.
pub fn run(given: Given) -> Result<(), Failure> {
    system_service::serve(given, |(encrypted, settings, readings): State, init| {
        let (runner, board) = (|| Runner::new(init.jobs.clone()), &init.board);
        let mut service = Disks {
            data: DataDir::open(&settings.data)?,
            all: Vec::new(),
            next_check: Instant::now(),
            drives: drives::Drives::open(&settings.data, board, runner()?, readings),
            disk_lock: match encrypted {
                Some(data) => Some(DiskLock::new(data, settings.node_key, runner()?)),
                None => None,
            },
            settings,
            init,
        };
        match service
            .init
            .board
            .disks
            .as_ref()
            .map(|disks| disks.all.clone())
        {
            None => {
                if let Some(warning) = node_data::disks::lost_list_warning(&service.data) {
                    runtime::warn!("{warning}");
                }
                service
                    .reload_disks()
                    .map_err(|error| Failure::Fatal(error.to_string()))?;
            }
            // A list that is damaged now must not stop a running node.
            Some(known) => {
                service.all = known;
                service
                    .reload_disks()
                    .unwrap_or_else(|error| runtime::error!("{error}"));
            }
        }
        Ok(service)
    })
}

impl Disks {
    /// A command that has changed the extra disks returns only when the daemons know.
    fn publish(&mut self) -> Result<(), Failure> {
        let (notice, before) = (self.notice(), self.init.board.disks.as_ref());
        let has_other_disks = before.is_some_and(|before| before.all != notice.all);
        if before != Some(&notice) {
            self.init.call(Call::PublishDisks(notice))?;
        }
        if has_other_disks {
            self.init.wait_for(SystemService::Config)?;
        }
        self.init
            .call(Call::PublishDrives(self.drives.report(self.data.path())))
            .map(drop)
    }
}

impl Service for Disks {
    fn init(&mut self) -> &mut Init {
        &mut self.init
    }

    fn turn(&mut self) -> Result<Next, Failure> {
        self.watch_disks();
        self.watch_drives();
        self.serve_disk_lock()?;
        self.publish()?;
        let has_disks = !self.all.is_empty() || self.init.board.node.has_backup_disk;
        Ok(
            if has_disks || self.disk_lock.is_some() || self.drives.has_work() {
                Next::Busy
            } else {
                let after = self
                    .init
                    .board
                    .has_started
                    .then(|| self.drives.until_next_poll());
                Next::Idle(WakeUp {
                    after,
                    files: Vec::new(),
                })
            },
        )
    }

    fn answer(&mut self, call: InspectCall) -> InspectAnswer {
        or_refused(match call {
            InspectCall::Disks(call) => self.answer_disks(call).map(InspectAnswer::Disks),
            InspectCall::Drives(call) => self.answer_drives(call).map(InspectAnswer::Drives),
            InspectCall::Unlock(key) => self.unlock(&key).map(|()| InspectAnswer::Done),
            InspectCall::ReplaceRecoveryKey => {
                self.propose_recovery_key().map(InspectAnswer::RecoveryKey)
            }
            InspectCall::ConfirmRecoveryKey(key) => self
                .confirm_recovery_key(&key)
                .map(|()| InspectAnswer::Done),
            _ => Ok(system_service::out_of_scope()),
        })
    }

    fn save(&self, file: &TaskFile) -> Result<(), jobs::Error> {
        let encrypted = self.disk_lock.as_ref().map(|lock| &lock.data);
        file.write(&(encrypted, &self.settings, &self.drives.readings))
    }

    fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        vec![self.drives.jobs.as_fd()]
    }
}
