//! The job `system-writer`: verifies a new system, and writes it to the EFI partition.
//!
//! Given: `system`, and the partition as its root. If the appliance trusts a key, it parses only
//! the trailer of a system until it has verified the signature. If it is killed, the last confirmed
//! system still boots, and the task can be repeated.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use protocol::systems::{SignedSystem, SigningKey};
use protocol::text::os_error;
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use system_files::Refusal;
use system_files::secure_boot::Database;
use system_files::slots::{self, Location};
use system_files::system_file::{self, SYSTEM_BYTES_MAX};

/// The job's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../system-writer.toml");
/// The name of the grant with the new system.
pub const SYSTEM: &str = "system";

/// The work of one process.
#[derive(Serialize, Deserialize)]
pub enum Task {
    /// Checks another node's offer against the trusted keys, before the system is received.
    CheckOffer(SignedSystem, Vec<SigningKey>),
    /// Installs [`SYSTEM`] for the next boot.
    Install(Installation),
    /// Installs the running system's systemd-boot if the firmware would start it, so that an
    /// upgrade can prepare a disk for Secure Boot, or for a new certificate.
    UpdateLoader(BootChain),
}

/// The parameters of [`Task::Install`].
#[derive(Serialize, Deserialize)]
pub struct Installation {
    /// If there are any, one of these keys must have signed the system.
    pub trusted: Vec<SigningKey>,
    /// What the node that has sent the system has offered.
    pub offer: Option<SignedSystem>,
    /// The place of the running system.
    pub running: Location,
    /// What must start the system.
    pub chain: BootChain,
}

/// The firmware's keys, and the boot loader.
#[derive(Serialize, Deserialize)]
pub struct BootChain {
    /// The EFI variables `db` and `dbx`; `None` if Secure Boot is off.
    pub databases: Option<[Vec<u8>; 2]>,
    /// The systemd-boot of the running system.
    pub loader: Vec<u8>,
}

/// Why a task has failed.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the message describes each variant")]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the file differs from the offer")]
    NotAsOffered,
    #[error("{}", not_bootable(.0))]
    SystemNotBootable(String),
    #[error("systemd-boot of the running system: {}", not_bootable(.0))]
    LoaderNotBootable(String),
    #[error("cannot read the file: {0}")]
    Read(String),
    #[error("cannot write to the EFI partition: {0}")]
    Write(String),
}

impl jobs::Task for Task {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Result<(), Error>;
}

/// Does one [`Task`].
pub fn run(mut given: Given) -> Result<(), jobs::Error> {
    let (system, root) = (
        given.descriptor(SYSTEM).ok().map(File::from),
        Path::new("/"),
    );
    jobs::serve(given, |task: Task| match task {
        Task::CheckOffer(offer, trusted) => Ok(slots::check_offer(&offer, &trusted)?),
        Task::Install(installation) => {
            let system = read(system).map_err(|error| Error::Read(os_error(&error)))?;
            installation.run(root, &system)
        }
        Task::UpdateLoader(chain) => chain.update_loader(root),
    })
}

impl Installation {
    fn run(&self, root: &Path, system: &[u8]) -> Result<(), Error> {
        let chain = &self.chain;
        if self.offer.is_some() && system_file::describe(system) != self.offer {
            return Err(Error::NotAsOffered);
        }
        system_file::verify(system, &self.trusted)?;
        chain.check(system, Error::SystemNotBootable)?;
        if self.running == Location::Loader {
            chain.check(&chain.loader, Error::LoaderNotBootable)?;
        }
        slots::install(root, self.running, system, &chain.loader).map_err(write_error)
    }
}

impl BootChain {
    fn update_loader(&self, root: &Path) -> Result<(), Error> {
        if self.check(&self.loader, Error::LoaderNotBootable).is_err() {
            return Ok(());
        }
        slots::replace(&Location::Loader.file(root), &self.loader).map_err(write_error)
    }

    /// Checks that the firmware would start `file`.
    fn check(&self, file: &[u8], error: fn(String) -> Error) -> Result<(), Error> {
        let database = self.databases.as_ref().map(Database::of_variables);
        let checked = database.map_or(Ok(()), |database| database.check(file));
        checked.map_err(|why| error(why.into()))
    }
}

fn read(system: Option<File>) -> io::Result<Vec<u8>> {
    let (file, mut bytes) = (system.ok_or(io::ErrorKind::NotFound)?, Vec::new());
    file.take(SYSTEM_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn write_error(error: io::Error) -> Error {
    Error::Write(os_error(&error))
}

fn not_bootable(why: &str) -> String {
    format!(
        "Secure Boot is on, and the firmware would not start it, because {why}: create it with `--secure-boot-key` and an enrolled `--secure-boot-cert`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use system_files::testing::{key, signed_system};

    #[test]
    fn nothing_is_written_unless_every_check_passes() {
        let system = signed_system(1);
        for (trusted, offered, has_secure_boot, expected) in [
            (1, 1, false, "Ok(())"),
            (2, 1, false, "UnknownSigner"),
            (1, 2, false, "NotAsOffered"),
            (1, 1, true, "SystemNotBootable"),
        ] {
            let installation = Installation {
                trusted: vec![key(trusted)],
                offer: system_file::describe(&signed_system(offered)),
                running: Location::Slot('a'),
                chain: BootChain {
                    databases: has_secure_boot.then(Default::default),
                    loader: Vec::new(),
                },
            };
            let root = tempfile::tempdir().unwrap();
            let result = installation.run(root.path(), &system);
            assert!(format!("{result:?}").contains(expected), "{result:?}");
            assert_eq!(root.path().read_dir().unwrap().count() > 0, result.is_ok());
        }
    }
}
