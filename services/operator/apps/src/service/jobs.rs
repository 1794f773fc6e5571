//! The processes of `apps`. One can take hours and outlives the `console` service, so its events
//! go to a file, which init passes on without decoding it.

use crate::identity::Keys;
use crate::log::Log;
use crate::{Config, files};
use apps::{RegistryAccess, Task};
use jobs::{Grants, Job};
use node_config::Platform;
use protocol::apps::{EVENTS_BYTES_MAX, Kind, Report, Request};
use protocol::config::Permission;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use supervision::Spawner;

/// Most of the owner's concurrent commands only wait for the lock of the catalogue.
const JOBS_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct AppsJobs(BTreeMap<Kind, Job<Task>>);

impl AppsJobs {
    pub(crate) fn start(
        &mut self,
        request: Request,
        config: &Config,
        spawner: &Spawner,
    ) -> io::Result<()> {
        let (kind, data, node) = (request.kind(), config.data.path(), &config.node);
        if self.0.contains_key(&kind) {
            return match kind {
                Kind::List | Kind::Owner(_) => Ok(()),
                _ => Err(io::Error::other(
                    "another command is still running; see `server result`",
                )),
            };
        }
        if matches!(kind, Kind::Owner(_)) && self.0.len() >= JOBS_MAX {
            return Err(io::Error::other("too many commands are running; try again"));
        }
        let mut options = File::options();
        options.create(true).append(true).mode(0o600);
        let events = events_file(kind, data)
            .map(|path| options.open(path))
            .transpose()?;
        events.iter().try_for_each(|file| file.set_len(0))?;
        let identity = files::sealed("identity", &signing_key(data)?)?;
        let is_appliance = config.platform == Platform::Appliance;
        let nameservers = node.nameservers.iter().map(|one| one.0.ip());
        let setting = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?));
        let task = Task {
            request,
            data: data.into(),
            may_run_services: is_appliance
                || config.ssh().is_some()
                || Permission::Host.is_in(&node.console.allow),
            nameservers: is_appliance.then(|| nameservers.collect()),
            registry_settings: RegistryAccess::VARIABLES
                .into_iter()
                .filter_map(setting)
                .collect(),
            authorities: node.authorities.iter().map(|all| all.as_str()).collect(),
        };
        let mut descriptors = vec![("identity", identity.as_fd())];
        descriptors.extend(events.iter().map(|file| ("events", file.as_fd())));
        let grants = Grants {
            descriptors,
            ..Grants::default()
        };
        let job = Job::start(spawner, &task, grants).map_err(io::Error::other)?;
        self.0.insert(kind, job);
        Ok(())
    }

    pub(crate) fn report(&self, kind: Kind, data: &Path) -> io::Result<Report> {
        let mut file = events_file(kind, data)
            .and_then(|path| File::open(path).ok())
            .ok_or(io::Error::other("no command has run yet"))?;
        let (mut events, bytes_max) = (Vec::new(), EVENTS_BYTES_MAX as u64);
        let start = file.metadata()?.len().saturating_sub(bytes_max);
        file.seek(SeekFrom::Start(start))?;
        file.take(bytes_max).read_to_end(&mut events)?;
        let is_running = self.0.contains_key(&kind);
        Ok(Report { is_running, events })
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.0.values().flat_map(Job::descriptors)
    }

    /// Collects the logs, and reaps the processes that have exited.
    pub(crate) fn turn(&mut self, log: &mut Log) {
        self.0.retain(|_, job| {
            let result = job.turn(|name, line| log.line(name, line));
            if let Some(Err(error)) = &result {
                log.error(error.to_string());
            }
            result.is_none()
        });
    }

    pub(crate) fn kill_all(&mut self) {
        self.0.clear();
    }
}

/// The Ed25519 secret with which the node in `data` signs applications.
pub fn signing_key(data: &Path) -> io::Result<[u8; 32]> {
    let keys = Keys::of(File::open(data)?.as_fd()).map_err(io::Error::other)?;
    Ok(keys.signing_key().to_bytes())
}

fn events_file(kind: Kind, data: &Path) -> Option<PathBuf> {
    Some(data.join(match kind {
        Kind::Command => "server.events",
        Kind::List => "apps.events",
        Kind::Sync => "sync.events",
        Kind::Owner(_) => return None,
    }))
}
