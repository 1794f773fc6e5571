//! config: the system service that keeps `node.toml` and the list of guests, and tells init what to
//! run.
//!
//! It can add ssh keys and custom services, so it is trusted as much as an administrator. The job
//! [`reader`] parses each edit.
#![forbid(unsafe_code)]

pub mod cluster;
mod commands;
mod error;
mod host_file;
mod layers;
pub mod listeners;
mod name_files;
mod plan;
pub mod reader;
mod settings;
mod setup_result;
mod source;
mod state;
mod summary;
mod trial;

pub use error::Error;
pub use host_file::HostFile;
pub use name_files::NameFiles;
pub use settings::{Facts, Program};
pub use source::{ConfigFile, ConfigSource};
pub use state::{Applied, State};

use jobs::TaskFile;
use layers::Layers;
use manifests::Policy;
use node_data::DataDir;
use protocol::inspect::{InspectAnswer, InspectCall};
use runtime::Given;
use std::os::fd::BorrowedFd;
use summary::Summary;
use system_service::{Catalogue, Error as Failure, Init, Next, Service, WakeUp, or_refused};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// Runs the service. Its state file has a [`State`], and then a `C`.
pub fn run<C: Catalogue>(given: Given, program: Program<'_>) -> Result<(), Failure> {
    system_service::serve(given, |(state, catalogue): (State, C), init| {
        let node = Node {
            data: DataDir::open(&state.data)?,
            policy: program.policy(&state.applied.manifests)?,
            summary: Summary::open(init.board.is_appliance),
            setup: Default::default(),
            program,
            state,
            init,
        };
        Ok(Config { node, catalogue })
    })
}

struct Config<'a, C> {
    node: Node<'a>,
    catalogue: C,
}

struct Node<'a> {
    state: State,
    program: Program<'a>,
    init: Init,
    data: DataDir,
    /// All manifests, including the built-in ones.
    policy: Policy,
    summary: Summary,
    setup: setup_result::Server,
}

impl<C: Catalogue> Config<'_, C> {
    /// After an error, the old guests keep running.
    fn reload_guests(&mut self) -> Result<(), Failure> {
        let mut catalogue = self.catalogue.clone();
        let guests = catalogue.read(self.node.program.built_in).map_err(fatal)?;
        self.node.set_guests(guests)?;
        self.catalogue = catalogue;
        self.node.send_plan(Vec::new())
    }
}

impl<C: Catalogue> Service for Config<'_, C> {
    fn init(&mut self) -> &mut Init {
        &mut self.node.init
    }

    fn turn(&mut self) -> Result<Next, Failure> {
        if self.node.state.applied.disks.is_none() {
            self.reload_guests().map_err(fatal)?;
            self.node.log_warnings();
        }
        let node = &mut self.node;
        node.advance_trial();
        let is_on_trial = node.advance_cluster_trial() || node.trial().is_some();
        node.update_plan()?;
        node.reload_name_files()?;
        node.serve_setup()?;
        node.summary.update(&node.init);
        let is_busy = is_on_trial || node.state.setup.is_some() || node.summary.has_screen();
        // `console` asks a locked node for the summary every few seconds.
        if is_busy || node.init.board.is_locked() {
            return Ok(Next::Busy);
        }
        let files = node
            .state
            .name_files
            .iter()
            .flat_map(NameFiles::versions)
            .collect();
        Ok(Next::Idle(WakeUp { after: None, files }))
    }

    fn answer(&mut self, call: InspectCall) -> InspectAnswer {
        let node = &mut self.node;
        let failed = |error: Error| InspectAnswer::Failed(error.message());
        match call {
            InspectCall::Config(call) => node
                .configure(call)
                .map_or_else(failed, InspectAnswer::Config),
            InspectCall::WebConfig(call) => node
                .run_config(call, reader::Sender::Web)
                .map_or_else(failed, InspectAnswer::Config),
            InspectCall::ClusterConfig(call) => node
                .configure_cluster(call)
                .map_or_else(failed, |report| InspectAnswer::ClusterConfig(report.into())),
            InspectCall::SyncSettings(call) => node
                .sync_settings(call)
                .map_or_else(failed, InspectAnswer::SyncSettings),
            InspectCall::ReloadGuests => {
                or_refused(self.reload_guests().map(|()| InspectAnswer::Done))
            }
            InspectCall::ShowCluster(cluster) => {
                let is_awaited = node
                    .state
                    .setup
                    .as_ref()
                    .is_some_and(setup::Session::is_starting);
                let due = node
                    .summary
                    .receive(cluster, node.init.board.is_ready, is_awaited);
                InspectAnswer::DueInMs(due.map(|time| time.as_millis() as u64))
            }
            _ => system_service::out_of_scope(),
        }
    }

    fn save(&self, file: &TaskFile) -> Result<(), jobs::Error> {
        file.write(&(&self.node.state, &self.catalogue))
    }

    fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        Vec::from_iter(self.node.setup.descriptor())
    }
}

fn fatal(error: impl ToString) -> Failure {
    Failure::Fatal(error.to_string())
}
