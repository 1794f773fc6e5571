//! console: executes the operator's commands, using data from the other services.
//!
//! Given: `control` (the listening control socket), `door`, `bus`. Serves:
//! `protocol::inspect::Operator`, to the node's owner on the control socket (any process with
//! access to its directory), and to debug-ssh through the door; `protocol::systems`, to other
//! nodes. Calls: init, orchestrator, app-spawner, membership, metadata, the `console` service of
//! other nodes, and any service that the application's commands call. It keeps the audit log in the
//! record `audit`, and has no other privileges.
//!
//! The application that runs on the platform adds its own commands: see [`Application`].
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod apps;
mod audit;
mod bans;
mod caller;
mod can;
pub mod cluster;
pub mod cluster_settings;
mod commands;
pub mod config;
mod console;
mod descriptor_policy;
mod encryption;
pub mod exclusion;
mod install;
mod inventory;
mod invitation;
pub mod logs;
pub mod metrics;
mod monitor;
pub mod node;
pub mod reconnect;
pub mod report;
mod rollout;
mod schedule;
mod screen;
mod self_service;
mod sessions;
pub mod slots;
pub mod status;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod trace;
mod tunnels;
mod upload;
pub mod vault;
mod withdrawal;

pub use caller::{Caller, CallingUser};
pub use can::{CapsOptions, can};
pub use console::{
    Application, Console, Grants, Query, ReadOnlyConsole, ReadScope, Running,
    optional_with_timeout, track_timeouts,
};
pub use sessions::{is_interrupted, show_progress};

use manifests::{BuiltIn, Destinations, ENCODED_SETTINGS, ManifestError, Policy};
use protocol::channel::MessageError;
use runtime::Given;
use serde::{Deserialize, Serialize};

use std::rc::Rc;

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// How long running commands may continue after a stop request.
const FINISH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// Why the `console` service exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A grant of its manifest is missing, or its supervisor has exited.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The manifests contradict each other.
    #[error("{0}")]
    Manifest(ManifestError),
    /// The control socket or the door cannot be served.
    #[error("socket: {0}")]
    Socket(std::io::Error),
    /// The door is closed: the bus has exited, or sent a message of another conversation.
    #[error("door: {0}")]
    Door(MessageError),
}

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The servers outside the cluster that the bus may connect to. `caps` compares them with the
    /// open connections.
    pub destinations: Destinations,
    /// Whether `netfilter` runs, so that addresses can be banned.
    pub has_netfilter: bool,
}

/// Takes the descriptors, prepares the application, then executes commands until the supervisor
/// stops it. `prepare` runs before the node is reported as ready. When an operator has changed the
/// guests, `update` gets the new encoded settings of the application, and returns this crate's
/// [`Settings`].
pub fn run(
    mut given: Given,
    settings: Settings,
    built_in: BuiltIn<'_>,
    application: Application,
    prepare: impl AsyncFnOnce(&Rc<Console>),
    update: impl Fn(&Rc<Console>, &str) -> Option<Settings>,
) -> Result<(), Error> {
    let control = given.descriptor("control")?;
    let door = given.channel("door")?;
    let bus = given.channel("bus")?;
    let audit = audit::AuditLog::new(given.descriptor("audit").ok());
    let policy = policy_of(&mut given, built_in)?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let mut console = Console::new(
            bus.clone(),
            policy,
            settings.destinations,
            audit,
            application,
        );
        console.abuse =
            runtime::AbuseReports::new(settings.has_netfilter, &bus, protocol::bans::BANS);
        let console = Rc::new(console);
        let control = sessions::ControlSocket::new(control).map_err(Error::Socket)?;
        let door = sessions::Door::new(door).map_err(Error::Socket)?;
        tokio::task::spawn_local(rollout::follow(console.clone()));
        tokio::task::spawn_local(withdrawal::follow(console.clone()));
        tokio::task::spawn_local(screen::follow(console.clone()));
        tokio::task::spawn_local(cluster_settings::follow(console.clone()));
        prepare(&console).await;
        supervisor.ready("")?;
        let follow = |mut given: Given| {
            let invalid = || runtime::Error::Setting(ENCODED_SETTINGS.into(), String::new());
            let settings = update(&console, &given.setting(ENCODED_SETTINGS)?);
            console.update_grants(
                &mut given,
                built_in,
                settings.ok_or_else(invalid)?.destinations,
            )
        };
        tokio::select! {
            ended = runtime::supervise_with_updates(&supervisor, || true, follow) => ended.map_err(Error::Runtime),
            ended = control.serve(console.clone()) => ended.map_err(Error::Socket),
            ended = door.serve(console.clone()) => ended.map_err(Error::Door),
        }?;
        // Lets running commands finish, because one of them may have requested this shutdown.
        let _ = tokio::time::timeout(FINISH_TIMEOUT, console.in_flight.write()).await;
        Ok(())
    })
}

/// The policy of the built-in manifests and of the guests' manifests in `given`.
pub fn policy_of(given: &mut Given, built_in: BuiltIn<'_>) -> Result<Policy, Error> {
    let guests = match given.parsed_with(manifests::GUEST_MANIFESTS, packed_text::unpack) {
        Err(runtime::Error::Missing(_)) => Vec::new(),
        other => other.map_err(Error::Runtime)?,
    };
    Policy::with_extra(built_in, &guests).map_err(Error::Manifest)
}
