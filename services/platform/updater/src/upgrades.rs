//! The upgrades of an appliance. Init stores a new system without reading it, and lends it and the
//! EFI partition to the job `updater`.

use crate::Init;
use crate::appliance::Appliance;
use crate::log::Log;
use crate::peer_upload::Received;
use jobs::{Grants, Job};
use manifests::Manifest;
use node_config::NodeConfig;
use protocol::inspect::Upgrade;
use protocol::systems::{Piece, Progress, SignedSystem, SigningKey};
use protocol::text::os_error;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::{Duration, Instant};
use supervision::Spawner;
use system_files::secure_boot::is_signed;
use system_files::slots::{self, LOADER};
use updater::{BootChain, Installation, Task};

/// If a new system is not ready within this time, the machine restarts. After several attempts, the
/// previous system boots.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(600);
/// The time for one task. A worn USB stick can take minutes to store a system.
const TASK_TIMEOUT: Duration = Duration::from_secs(900);
/// Why the appliance rolled back.
const NEVER_READY: &str = "the new system did not become ready after several boots";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "this command is only available on an appliance; on a host, install the package and run `trousseau upgrade`, or use `server install` for a server"
    )]
    NotAnAppliance,
    #[error(
        "the node is still trying another new system; wait until it is ready or has rolled back"
    )]
    Unconfirmed,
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
    Task(#[from] updater::Error),
}

impl Appliance {
    /// The state of the most recently installed system.
    pub(crate) fn upgrade(&self) -> Option<Upgrade> {
        match self.systems.upgrade? {
            slots::Upgrade::Pending => Some(Upgrade::Waits),
            slots::Upgrade::Unconfirmed => None,
            slots::Upgrade::Failed => Some(Upgrade::Failed(NEVER_READY.into())),
        }
    }

    /// Whether a new system has failed to become ready in time.
    pub(crate) fn has_timed_out(&self, now: Instant) -> bool {
        self.systems.upgrade == Some(slots::Upgrade::Unconfirmed)
            && now - self.started > CONFIRM_TIMEOUT
    }

    /// The keys whose systems the appliance installs.
    pub(crate) fn trusted_keys(&self, node: &NodeConfig) -> Vec<SigningKey> {
        self.systems
            .trusted_keys(node.upgrade.keys.iter().map(|key| key.0))
    }
}

/// The parts of init that an upgrade needs.
pub(crate) struct Upgrades<'a> {
    appliance: &'a mut Appliance,
    trusted: Vec<SigningKey>,
    data: BorrowedFd<'a>,
    spawner: &'a Spawner,
    log: &'a mut Log,
}

impl Init {
    pub(crate) fn upgrades(&mut self) -> Result<Upgrades<'_>, Error> {
        let appliance = self.appliance.as_mut().ok_or(Error::NotAnAppliance)?;
        Ok(Upgrades {
            trusted: appliance.trusted_keys(&self.config.node),
            appliance,
            data: self.config.data.as_fd(),
            spawner: self.daemons.spawner(),
            log: &mut self.log,
        })
    }
}

impl Upgrades<'_> {
    /// Confirms a new system, now that the node is ready.
    pub(crate) fn confirm(mut self) {
        match self.appliance.systems.confirm() {
            Ok(true) => self.log.announce("trousseau: the new system is confirmed"),
            Ok(false) => {}
            Err(error) => {
                return self
                    .log
                    .error(format!("cannot confirm the new system: {error}"));
            }
        }
        // At every boot, because a power cut or an error may have prevented the last attempt.
        if let Err(error) = self.update_loader() {
            self.log
                .error(format!("cannot update systemd-boot: {error}"));
        }
    }

    /// Installs `file` for the next boot. After an error, the last confirmed system is still there.
    pub(crate) fn install(
        &mut self,
        file: &File,
        offer: Option<SignedSystem>,
    ) -> Result<(), Error> {
        let installation = Installation {
            trusted: self.trusted.clone(),
            offer,
            running: self.appliance.systems.running()?,
            chain: self.boot_chain()?,
        };
        self.run(&Task::Install(installation), Some(file))?;
        self.appliance.systems.upgrade = Some(slots::Upgrade::Pending);
        Ok(())
    }

    pub(crate) fn read_piece(self, digest: &[u8; 32], offset: u64) -> Result<Piece, Error> {
        Ok(self.appliance.systems.read_piece(digest, offset)?)
    }

    pub(crate) fn withdraw(self, digest: &[u8; 32]) -> Result<(), Error> {
        if self.appliance.systems.withdraw(digest)? {
            self.log.warn("the new system is withdrawn");
        }
        Ok(())
    }

    /// Stores a piece from another node, and installs the system after the last one.
    pub(crate) fn receive(mut self, sender: &str, piece: &Piece) -> Progress {
        if self.appliance.systems.boots_next(&piece.system) {
            return Progress::Installed;
        }
        let progress = self.store(piece).unwrap_or_else(|why| {
            self.log
                .warn(format!("refused the system from {sender}: {why}"));
            Progress::Refused(os_error(&why))
        });
        if progress == Progress::Installed {
            self.log.info(format!("installed the system from {sender}"));
        }
        progress
    }

    fn store(&mut self, piece: &Piece) -> Result<Progress, Error> {
        // An installation would overwrite the running system, and stop the timer of its rollback.
        if self.appliance.systems.upgrade == Some(slots::Upgrade::Unconfirmed) {
            return Err(Error::Unconfirmed);
        }
        let offer = &piece.system;
        // The operator can remove a key during the transfer.
        if !self.appliance.peer_upload.is_receiving(offer) || !self.trusted.contains(&offer.signer)
        {
            self.run(&Task::CheckOffer(offer.clone(), self.trusted.clone()), None)?;
        }
        let received = self.appliance.peer_upload.receive(self.data, piece);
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
        match is_signed(&chain.loader) && self.appliance.systems.has_other_loader(&chain.loader) {
            true => self.run(&Task::UpdateLoader(chain), None),
            false => Ok(()),
        }
    }

    fn boot_chain(&self) -> Result<BootChain, Error> {
        let has_secure_boot = self.appliance.systems.has_secure_boot;
        let databases = has_secure_boot.then(machine::secure_boot::databases);
        Ok(BootChain {
            databases: databases.transpose().map_err(Error::Databases)?,
            loader: std::fs::read(Path::new("/").join(LOADER)).map_err(Error::Loader)?,
        })
    }

    /// Blocks init's loop, so that nothing else mounts the partition or shuts the machine down.
    fn run(&mut self, task: &Task, system: Option<&File>) -> Result<(), Error> {
        let manifest = Manifest::parse("updater", updater::MANIFEST).map_err(jobs::Error::from)?;
        let user = manifest.host_user(self.spawner.first_user);
        let Appliance {
            systems, watchdog, ..
        } = &mut *self.appliance;
        let mut run = |partition: Option<&File>| {
            let grants = Grants {
                directory: partition.map(AsFd::as_fd),
                descriptors: Vec::from_iter(system.map(|file| (updater::SYSTEM, file.as_fd()))),
            };
            let ping = || watchdog.iter_mut().for_each(|one| one.ping(Instant::now()));
            let job = Job::start(self.spawner, task, grants)?;
            job.wait_with_ticks(TASK_TIMEOUT, ping, |name, line| self.log.line(name, line))
        };
        let result = match task {
            Task::CheckOffer(..) => run(None),
            _ => systems
                .lend(user, |partition| run(Some(partition)))
                .map_err(Error::Partition)?,
        };
        Ok(result??)
    }
}
