//! orchestrator: starts each service in its sandbox with the descriptors that its manifest
//! declares, and restarts it when it exits.
//!
//! Given: `door`, `supply` (the bus), `program` (the sealed static program; `program:<name>` for a
//! service with its own program), `data`, `empty` (directories), `cgroup…` (where the host has
//! any). Serves: `protocol::inspect`, `protocol::schedule`, `protocol::sandboxes`. Calls: the bus.
//!
//! Only this process may clone, set up namespaces and execute programs. It talks to its services
//! through their start channels only.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod bus;
mod cluster_schedule;
mod disk_use;
mod lease;
mod managed_service;
mod node_resources;
mod rolling_restart;
mod service_loop;

use cluster_schedule::ClusterSchedule;
use manifests::{ManifestError, Policy};
use node_resources::NodeResources;
use runtime::Given;
use rustix::io::Errno;
use service_loop::ServiceLoop;
use std::fmt;

/// Why the orchestrator exits.
#[derive(Debug)]
pub enum Error {
    /// Its descriptors or settings differ from its manifest, or its supervisor has exited.
    Runtime(runtime::Error),
    /// The manifests contradict each other.
    Manifest(ManifestError),
    /// A manifest names a setting that the node does not have.
    Setting(String),
    /// The bus has exited. Init stops the orchestrator too, and restarts both.
    BusGone,
    /// The empty network namespace could not be created.
    Network(sandbox_profiles::Error),
    /// poll(2) failed.
    Poll(Errno),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Runtime(error) => error.fmt(f),
            Self::Manifest(error) => error.fmt(f),
            Self::Setting(name) => write!(
                f,
                "a manifest uses the setting ${name}, which this node does not have"
            ),
            Self::BusGone => write!(f, "the bus has ended"),
            Self::Network(error) => write!(f, "empty network namespace: {error}"),
            Self::Poll(errno) => write!(f, "poll: {errno}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<runtime::Error> for Error {
    fn from(error: runtime::Error) -> Self {
        Self::Runtime(error)
    }
}

/// Takes the descriptors, reads the manifests, and runs the services until the supervisor orders a
/// stop.
pub fn run(mut given: Given) -> Result<(), Error> {
    let manifests = given.settings_named(manifests::SETTING_PREFIX);
    let policy = Policy::with_extra(&manifests).map_err(Error::Manifest)?;
    let service_loop = ServiceLoop {
        doorway: runtime::PollServer::new(given.channel("door")?),
        bus: bus::BusClient::new(given.channel("supply")?),
        resources: NodeResources {
            spawner: supervision::Spawner {
                program: given.descriptor("program")?,
                empty: given.descriptor("empty")?,
                network: sandbox_profiles::empty_network().map_err(Error::Network)?,
                cgroups: supervision::Cgroups::new(
                    given.descriptors_named("cgroup"),
                    given.setting("disk").ok(),
                ),
                first_user: given.parsed("first_user")?,
            },
            programs: given.descriptors_named("program:"),
            data: given.descriptor("data")?,
            settings: given.settings_named("node:"),
            manifests,
        },
        policy,
        sandboxes: Default::default(),
    };
    let schedule = ClusterSchedule::new(given.parsed("restarted")?, given.parsed("refused")?);
    let supervisor = given.finish()?;
    service_loop.run(schedule, &supervisor)
}
