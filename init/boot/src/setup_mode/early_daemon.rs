//! A sandboxed daemon that runs before the node, when there is no data directory and no bus.

use crate::data::FIRST_USER;
use crate::host;
use crate::log::Log;
use manifests::{ENCODED_SETTINGS, Manifest};
use protocol::channel::ReceiveBuffer;
use serde::Serialize;
use std::fs::File;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Instant;
use supervision::{Event, Isolation, Reason, Spawner, StartOptions, SupervisedProcess};

/// The spawner for such daemons. `cgroup` names the parent of their cgroups.
pub(super) fn spawner(cgroup: &str) -> Result<Spawner, String> {
    let open = |path: &str| {
        let file = File::open(path).map_err(|error| format!("{path}: {error}"));
        file.map(OwnedFd::from)
    };
    Ok(Spawner {
        program: open("/proc/self/exe")?,
        empty: open(machine::boot::EMPTY)?,
        network: sandbox_profiles::empty_network()
            .map_err(|error| format!("empty network namespace: {error}"))?,
        cgroups: host::cgroups(cgroup, true, None).0,
        first_user: FIRST_USER,
    })
}

/// Runs the jobs that unlock or install an appliance. It outlives each node.
pub fn boot_jobs() -> Result<disk_jobs::Runner, String> {
    let spawner = spawner("trousseau-boot")?;
    disk_jobs::Runner::new(spawner.into()).map_err(|errno| format!("epoll: {errno}"))
}

pub(super) struct EarlyDaemon {
    manifest: Manifest,
    pub(super) process: SupervisedProcess,
}

impl EarlyDaemon {
    pub(super) fn new(manifest: &str) -> Result<Self, String> {
        let manifest = Manifest::parse("built-in", manifest).map_err(|error| error.to_string())?;
        Ok(Self {
            process: SupervisedProcess::new(&manifest.name),
            manifest,
        })
    }

    pub(super) fn start(
        &mut self,
        spawner: &Spawner,
        grants: Vec<(&str, BorrowedFd<'_>)>,
        settings: &impl Serialize,
        log: &mut Log,
    ) {
        let options = StartOptions {
            manifest: &self.manifest,
            isolation: Isolation::Full,
            program: None,
            root: None,
            tree: None,
            folder: None,
            volume: None,
            grants: Vec::from_iter(grants.into_iter().map(|(name, one)| (name.into(), one))),
            settings: encode(settings),
        };
        if let Err(error) = self.process.start(spawner, options) {
            log.error(format!("{} {error}", self.manifest.name));
        }
    }

    /// Sends new settings to the running process.
    pub(super) fn update(&mut self, settings: &impl Serialize) {
        self.process.update(encode(settings), Vec::new());
    }

    /// Collects its log, and reaps it.
    pub(super) fn turn(&mut self, log: &mut Log, buffer: &mut ReceiveBuffer) {
        let name = &self.manifest.name;
        for event in self.process.turn(Instant::now(), buffer) {
            match event {
                Event::Line(line) => log.line(name, &line),
                Event::Ended(Reason::Stopped) => {
                    log.info(format!("{name} ended: {}", Reason::Stopped))
                }
                Event::Ended(reason) => log.error(format!("{name} ended: {reason}")),
                Event::Ready(_) | Event::Renew(_) | Event::Share(_) => {}
            }
        }
    }
}

fn encode(settings: &impl Serialize) -> Vec<(String, String)> {
    let text = serde_json::to_string(settings).unwrap_or_default();
    vec![(ENCODED_SETTINGS.into(), text)]
}
