//! The processes of `installer`. One can take hours and outlives the `console` service, so its
//! events go to a file, which the service passes on without decoding it.

use super::Settings;
use crate::Task;
use crate::stored_services::StoredServices;
use jobs::{Grants, Job};
use node_data::Keys;
use servers::Catalog;
use system_service::{Init, files};

use protocol::apps::{EVENTS_BYTES_MAX, Kind, Report, Request};

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Most of the owner's concurrent commands only wait for the lock of the catalogue.
const JOBS_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct AppsJobs(BTreeMap<Kind, Job<Task>>);

impl AppsJobs {
    pub(crate) fn start(
        &mut self,
        request: Request,
        settings: &Settings,
        init: &Init,
    ) -> io::Result<()> {
        let (kind, data, node) = (request.kind(), &*settings.data, &init.board.node);
        if self.0.contains_key(&kind) {
            return match kind {
                Kind::List | Kind::Owner(_) => Ok(()),
                _ => Err(io::Error::other(
                    "another command is still running; see `app result`",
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
        let task = Task {
            request,
            data: data.into(),
            may_run_services: node.may_run_services,
            nameservers: node.nameservers.clone(),
            registry_settings: settings.registries.clone(),
            authorities: node.authorities.clone(),
        };
        let mut descriptors = vec![("identity", identity.as_fd())];
        descriptors.extend(events.iter().map(|file| ("events", file.as_fd())));
        let grants = Grants {
            descriptors,
            ..Grants::default()
        };
        let job = Job::start(&init.jobs, &task, grants).map_err(io::Error::other)?;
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

    /// Forgets the processes that have exited. Returns whether any is left.
    pub(crate) fn turn(&mut self, settings: &Settings, init: &Init) -> bool {
        let mut has_command_ended = false;
        self.0.retain(|kind, job| {
            let result = job.turn();
            if let Some(Err(error)) = &result {
                runtime::error!("{error}");
            }
            has_command_ended |= result.is_some() && matches!(kind, Kind::Owner(_));
            result.is_none()
        });
        // A job outlives its killed command line for a moment, in which `reload` still sees its
        // trial. A sync waits for the catalogue's lock, and reloads the committed versions.
        if has_command_ended
            && (Catalog(&settings.data).has_proposal()
                || StoredServices::of(&settings.data).has_trial())
            && !self.0.contains_key(&Kind::Sync)
            && let Err(error) = self.start(Request::Sync, settings, init)
        {
            runtime::error!("cannot end an interrupted trial: {error}");
        }
        !self.0.is_empty()
    }
}

/// The Ed25519 secret with which the node in `data` signs applications.
pub fn signing_key(data: &Path) -> io::Result<[u8; 32]> {
    let keys = Keys::of(File::open(data)?.as_fd()).map_err(io::Error::other)?;
    Ok(keys.identity)
}

fn events_file(kind: Kind, data: &Path) -> Option<PathBuf> {
    Some(data.join(match kind {
        Kind::Command => "server.events",
        Kind::List => "apps.events",
        Kind::Sync => "sync.events",
        Kind::Owner(_) => return None,
    }))
}
