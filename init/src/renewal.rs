//! Restarts of the whole node, with the running program or with a newly installed one.

use crate::{Init, Next};
use protocol::inspect::{Power, Upgrade};
use protocol::start::{ProcessMessage, Start};
use rustix::fs::stat;
use rustix::net::SendFlags;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use system_service::UpgradeOutcome;

/// The installed program, which may by now differ from the running one.
#[derive(Serialize, Deserialize)]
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
    fn is_replaced(&self) -> bool {
        stat(&self.path).is_ok_and(|file| (file.st_dev, file.st_ino) != self.running)
    }
}

impl Init<'_> {
    /// The installed program or system, if it differs from the running one.
    pub(crate) fn upgrade(&self) -> Option<Upgrade> {
        let Some(installed) = &self.node.installed else {
            return self.board.systems.upgrade.clone();
        };
        installed.is_replaced().then(|| {
            self.node
                .rollback
                .clone()
                .map_or(Upgrade::Waits, Upgrade::Failed)
        })
    }

    /// Stops the node so that it starts again. An appliance does not reboot.
    pub(crate) fn restart_node(&mut self) {
        match self.appliance {
            Some(_) => self.stop(Next::RestartNode),
            None => self.renew(0),
        }
    }

    /// Stops the node so that it restarts with the installed program.
    pub(crate) fn renew(&mut self, number: u64) {
        if self.stopping.is_some() {
            return;
        }
        let Some(launcher) = &self.launcher else {
            return self.reboot_to_upgrade(number);
        };
        let renew = ProcessMessage::Renew { number };
        let sent = launcher.send_message::<Start>(&renew, &[], SendFlags::DONTWAIT);
        if let Err(error) = sent {
            let line = format!("cannot request a restart from the launcher: {error}");
            return self.log.error(line);
        }
        self.log.info("restarting with the installed version");
        self.stop(Next::Power(Power::Off));
    }

    /// Reboots the appliance into the installed system.
    fn reboot_to_upgrade(&mut self, number: u64) {
        if let Err(error) = UpgradeOutcome::before_restart(&self.node.data, number) {
            return self.log.error(format!("cannot reboot: {error}"));
        }
        self.log.info("rebooting into the installed system");
        self.stop(Next::Power(Power::Reboot));
    }
}
