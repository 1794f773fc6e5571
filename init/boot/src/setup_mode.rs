//! Setup mode: an unconfigured appliance waits for its owner, and installs itself. See
//! docs/internals/setup.md.
//!
//! The sandboxed `setup` process parses all network input. This module performs the typed calls
//! that have the right code.

mod early_daemon;
mod inventory;
mod page;
mod plan;
mod sockets;
mod waiting;

pub(crate) use early_daemon::jobs;
pub(crate) use waiting::Claim;

use crate::Failure;
use crate::install::{CODE_FILE, Medium};
use crate::stages::BootDisk;
use devices::Console;
use init::Descriptors;
use inventory::Inventory;
use serde::{Deserialize, Serialize};
use setup::{Code, Session};

/// The name of the cgroup of the boot stage's processes.
pub(crate) const CGROUP: &str = "trousseau-boot";

/// Says why ssh would ignore a public key.
pub(crate) type KeyCheck = fn(&str) -> Result<(), String>;

/// The disks of setup. They outlast a node whose installation is undone.
#[derive(Serialize, Deserialize)]
pub(crate) struct Installer {
    medium: Medium,
    inventory: Inventory,
    /// The disk with the new node.
    installed: Option<BootDisk>,
}

/// Opens the sockets, and begins a session with the owner's code, if there is a valid one.
pub(crate) fn begin(
    medium: &Medium,
    descriptors: &mut Descriptors,
    console: &mut Console,
) -> Result<Session, Failure> {
    sockets::open(descriptors).map_err(|errno| format!("setup sockets: {errno}"))?;
    let chosen = medium
        .code_file
        .clone()
        .map(|bytes| text_file::decode(bytes, CODE_FILE)?.parse::<Code>());
    let chosen = chosen.transpose().unwrap_or_else(|why| {
        console.line(&format!("trousseau: {CODE_FILE} is ignored: {why}"));
        None
    });
    Ok(Session::new(chosen)?)
}

impl Installer {
    pub(crate) fn new(medium: Medium) -> Self {
        Self {
            medium,
            inventory: Inventory::default(),
            installed: None,
        }
    }

    /// Undoes the installation, if there is one.
    pub(crate) fn undo(&mut self) -> Result<(), Failure> {
        if let Some(disk) = self.installed.take() {
            let result = self.medium.undo(&jobs()?, &disk);
            result.map_err(|error| format!("cannot undo the installation: {error}"))?;
        }
        Ok(())
    }
}
