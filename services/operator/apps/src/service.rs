//! The system service `apps`: receives uploads, keeps the list of trusted nodes, and has init start
//! an `installer` for each request. It parses neither an upload nor a command.

mod jobs;
mod upload;

pub use jobs::signing_key;

use crate::RegistryAccess;
use ::jobs::TaskFile;
use protocol::apps::{Kind, Request};
use protocol::inspect::{InspectAnswer, InspectCall};
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};
use system_service::{Error, Init, Next, Service, or_refused};
use upload::Upload;

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The response to `server` on a host without ssh.
const NEEDS_SSH: &str = "this node has no ssh; run the command on its host, or allow it in the web console with `trousseau config set console.allow+=applications`";

/// What the service gets from the boot stage.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    #[serde(with = "system_service::any_path")]
    data: PathBuf,
    /// The [`RegistryAccess::VARIABLES`] with which the node was started.
    registries: BTreeMap<String, String>,
}

impl Settings {
    /// For the node in the absolute path `data`, with the environment of this process.
    pub fn new(data: &Path) -> Self {
        let setting = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?));
        Self {
            data: data.into(),
            registries: RegistryAccess::VARIABLES
                .into_iter()
                .filter_map(setting)
                .collect(),
        }
    }
}

struct Apps {
    settings: Settings,
    init: Init,
    upload: Upload,
    jobs: jobs::AppsJobs,
}

/// Runs the service.
pub fn run(given: Given) -> Result<(), Error> {
    system_service::serve(given, |settings: Settings, init| {
        Ok(Apps {
            upload: Upload::new(&settings.data),
            jobs: Default::default(),
            settings,
            init,
        })
    })
}

impl Apps {
    fn perform(&mut self, call: InspectCall) -> io::Result<InspectAnswer> {
        use InspectCall::{AppsReport, KeepUpload, ReceiveSystem, StartApps, Trust};
        let data = &self.settings.data;
        match call {
            ReceiveSystem { .. }
            | KeepUpload { .. }
            | StartApps(Request::Command(_))
            | AppsReport(Kind::Command)
                if !self.init.board.node.may_install =>
            {
                return Err(io::Error::other(NEEDS_SSH));
            }
            StartApps(Request::Tunnel { .. }) if !self.init.board.node.may_run_services => {
                return Err(io::Error::other("this node has no ssh"));
            }
            ReceiveSystem { offset, bytes } => self.upload.receive(offset, &bytes)?,
            KeepUpload { hash } => {
                fs::rename(self.upload.complete(&hash)?, data.join(crate::UPLOAD))?
            }
            StartApps(request) => self.jobs.start(request, &self.settings, &self.init)?,
            AppsReport(kind) => return self.jobs.report(kind, data).map(InspectAnswer::Apps),
            Trust { nodes, is_initial } => crate::trust::add(data, &nodes, is_initial)?,
            _ => return Ok(system_service::out_of_scope()),
        }
        Ok(InspectAnswer::Done)
    }
}

impl Service for Apps {
    fn init(&mut self) -> &mut Init {
        &mut self.init
    }

    fn turn(&mut self) -> Result<Next, Error> {
        let has_jobs = self.jobs.turn(&self.settings, &self.init);
        Ok(match [has_jobs, self.upload.turn()] {
            // On a locked node, `console` repeats a call every few seconds.
            [false, false] if !self.init.board.is_locked() => Next::Idle(Default::default()),
            _ => Next::Busy,
        })
    }

    fn answer(&mut self, call: InspectCall) -> InspectAnswer {
        self.jobs.turn(&self.settings, &self.init);
        or_refused(self.perform(call))
    }

    /// All that changes is in the data directory.
    fn save(&self, _: &TaskFile) -> Result<(), ::jobs::Error> {
        Ok(())
    }

    fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        self.jobs.descriptors().collect()
    }
}
