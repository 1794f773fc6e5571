//! The upgrades of an appliance.

use crate::peer_upload::{PeerUpload, Received};
use crate::writer::{self, BootChain, Installation, Task};
use jobs::{Grants, Job};
use machine::Systems;
use manifests::Manifest;
use protocol::systems::{Piece, Progress, SignedSystem, SigningKey};
use protocol::text::os_error;
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;
use system_files::secure_boot::is_signed;
use system_files::slots::{self, LOADER};
use system_service::Init;

/// The time for one task. A worn USB stick can take minutes to store a system.
const TASK_TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "this command is only available on an appliance; on a host, install the package and run `trousseau cluster upgrade`, or use `app install` for an application"
    )]
    NotAnAppliance,
    #[error(
        "the node is still trying another new system; wait until it is ready or has rolled back"
    )]
    Unconfirmed,
    #[error("the file is empty or was corrupted in transit; try again")]
    Corrupted,
    #[error("cannot install the system: {0}")]
    Install(Box<Self>),
    #[error("cannot store it: {0}")]
    Store(io::Error),
    #[error("cannot read /{LOADER}: {0}")]
    Loader(io::Error),
    #[error("cannot read the keys of Secure Boot: {0}")]
    Databases(io::Error),
    #[error("cannot write to the EFI partition: {0}")]
    Partition(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Job(#[from] jobs::Error),
    #[error(transparent)]
    Task(#[from] writer::Error),
}

/// The service, on an appliance.
pub(crate) struct Upgrades<'a> {
    pub(crate) systems: &'a mut Systems,
    pub(crate) peer_upload: &'a mut PeerUpload,
    pub(crate) trusted: Vec<SigningKey>,
    pub(crate) data: &'a Path,
    pub(crate) init: &'a Init,
}

impl Upgrades<'_> {
    /// Confirms a new system, now that the node is ready.
    pub(crate) fn confirm(mut self) {
        match self.systems.confirm() {
            Ok(true) => self.init.announce("trousseau: the new system is confirmed"),
            Ok(false) => {}
            Err(error) => {
                return runtime::error!("cannot confirm the new system: {error}");
            }
        }
        // At every boot, because a power cut or an error may have prevented the last attempt.
        if let Err(error) = self.update_loader() {
            runtime::error!("cannot update systemd-boot: {error}");
        }
    }

    /// Installs an operator's upload, if it has this BLAKE3 hash.
    pub(crate) fn install_upload(
        mut self,
        file: Option<File>,
        hash: &[u8; 32],
    ) -> Result<(), Error> {
        let mut file = file.ok_or(Error::Corrupted)?;
        if blake3::Hasher::new().update_reader(&file)?.finalize() != *hash {
            return Err(Error::Corrupted);
        }
        file.rewind()?;
        self.install(&file, None)
    }

    /// Installs `file` for the next boot. After an error, the last confirmed system is still there.
    fn install(&mut self, file: &File, offer: Option<SignedSystem>) -> Result<(), Error> {
        let installation = Installation {
            trusted: self.trusted.clone(),
            offer,
            running: self.systems.running()?,
            chain: self.boot_chain()?,
        };
        self.run(&Task::Install(installation), Some(file))?;
        self.systems.upgrade = Some(slots::Upgrade::Pending);
        Ok(())
    }

    pub(crate) fn read_piece(self, digest: &[u8; 32], offset: u64) -> Result<Piece, Error> {
        Ok(self.systems.read_piece(digest, offset)?)
    }

    pub(crate) fn withdraw(self, digest: &[u8; 32]) -> Result<(), Error> {
        if self.systems.withdraw(digest)? {
            runtime::warn!("the new system is withdrawn");
        }
        Ok(())
    }

    /// Stores a piece from another node, and installs the system after the last one.
    pub(crate) fn receive(mut self, sender: &str, piece: &Piece) -> Progress {
        if self.systems.boots_next(&piece.system) {
            return Progress::Installed;
        }
        let progress = self.store(piece).unwrap_or_else(|why| {
            runtime::warn!("refused the system from {sender}: {why}");
            Progress::Refused(os_error(&why))
        });
        if progress == Progress::Installed {
            runtime::info!("installed the system from {sender}");
        }
        progress
    }

    fn store(&mut self, piece: &Piece) -> Result<Progress, Error> {
        // An installation would overwrite the running system, and stop the timer of its rollback.
        if self.systems.upgrade == Some(slots::Upgrade::Unconfirmed) {
            return Err(Error::Unconfirmed);
        }
        let offer = &piece.system;
        // The operator can remove a key during the transfer.
        if !self.peer_upload.is_receiving(offer) || !self.trusted.contains(&offer.signer) {
            self.run(&Task::CheckOffer(offer.clone(), self.trusted.clone()), None)?;
        }
        let received = self
            .peer_upload
            .receive(File::open(self.data)?.as_fd(), piece);
        match received.map_err(Error::Store)? {
            Received::Part(length) => Ok(Progress::Needs(length)),
            Received::All(file) => {
                self.install(&file, Some(offer.clone()))?;
                Ok(Progress::Installed)
            }
        }
    }

    fn update_loader(&mut self) -> Result<(), Error> {
        let chain = self.boot_chain()?;
        // Only a signed one is worth the write. These bytes are from the running system.
        match is_signed(&chain.loader) && self.systems.has_other_loader(&chain.loader) {
            true => self.run(&Task::UpdateLoader(chain), None),
            false => Ok(()),
        }
    }

    fn boot_chain(&self) -> Result<BootChain, Error> {
        let has_secure_boot = self.systems.has_secure_boot;
        let databases = has_secure_boot.then(machine::secure_boot::databases);
        Ok(BootChain {
            databases: databases.transpose().map_err(Error::Databases)?,
            loader: std::fs::read(Path::new("/").join(LOADER)).map_err(Error::Loader)?,
        })
    }

    /// Waits for the job.
    fn run(&mut self, task: &Task, system: Option<&File>) -> Result<(), Error> {
        let manifest =
            Manifest::parse("system-writer", writer::MANIFEST).map_err(jobs::Error::from)?;
        let user = self
            .init
            .board
            .ids
            .of(&manifest)
            .ok()
            .flatten()
            .unwrap_or(0);
        let run = |partition: Option<&File>| {
            let grants = Grants {
                directory: partition.map(AsFd::as_fd),
                descriptors: Vec::from_iter(system.map(|file| (writer::SYSTEM, file.as_fd()))),
            };
            Job::start(&self.init.jobs, task, grants)?.wait(TASK_TIMEOUT)
        };
        let result = match task {
            Task::CheckOffer(..) => run(None),
            _ => self
                .systems
                .lend(user, |partition| run(Some(partition)))
                .map_err(Error::Partition)?,
        };
        Ok(result??)
    }
}
