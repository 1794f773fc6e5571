//! console: executes the operator's commands, using data from the other services.
//!
//! Given: `control` (the listening control socket), `door`, `bus`. Serves:
//! `protocol::inspect::Operator`, on the control socket to the node's owner (every process that may
//! open the socket's directory), and at the door to debug-ssh. Calls: init, orchestrator,
//! membership, metadata, and what the application's commands call. It keeps the audit log in
//! the record `audit`, and has no rights but these conversations.
//!
//! The application that runs on the platform adds its own commands: see [`Commands`].
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod audit;
mod bans;
mod can;
pub mod cluster;
mod console;
mod descriptor_policy;
pub mod exclusion;
mod install;
pub mod logs;
pub mod metrics;
pub mod node;
mod reconnect;
pub mod report;
mod schedule;
mod sessions;
pub mod slots;
pub mod status;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod trace;

pub use audit::Caller;
pub use can::can;
pub use console::{Commands, Console, Running, no_answer, unexpected_answer};

use manifests::Destinations;
use manifests::{ManifestError, Policy};
use protocol::channel::MessageError;
use runtime::Given;
use std::fmt;
use std::rc::Rc;

/// How long running commands may continue after a stop order.
const FINISH_WITHIN: std::time::Duration = std::time::Duration::from_secs(1);

/// Why the `console` service exits.
#[derive(Debug)]
pub enum Error {
    /// A grant of its manifest is missing, or its supervisor has exited.
    Runtime(runtime::Error),
    /// The manifests contradict each other.
    Manifest(ManifestError),
    /// The control socket or the door cannot be served.
    Socket(std::io::Error),
    /// The door is closed: the bus has exited, or sent a message of another conversation.
    Door(MessageError),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Runtime(error) => error.fmt(f),
            Self::Manifest(error) => error.fmt(f),
            Self::Socket(error) => write!(f, "socket: {error}"),
            Self::Door(error) => write!(f, "door: {error}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<runtime::Error> for Error {
    fn from(error: runtime::Error) -> Self {
        Self::Runtime(error)
    }
}

/// Takes the descriptors, prepares the application, then executes commands until the supervisor
/// stops it. `prepare` runs before the node is reported as ready.
pub fn run(
    mut given: Given,
    application: Commands,
    prepare: impl AsyncFnOnce(&Rc<Console>),
) -> Result<(), Error> {
    let control = given.descriptor("control")?;
    let door = given.channel("door")?;
    let bus = given.channel("bus")?;
    let audit = audit::AuditLog::new(given.descriptor("audit").ok());
    let mut addresses = Destinations::default();
    for kind in manifests::Outside::CONFIGURED {
        // A damaged setting gives no address, so that every connection of its kind raises an alarm.
        addresses.add(kind, &given.setting(kind.setting())?);
    }
    let has_netfilter = given.is_set("netfilter")?;
    let policy = Policy::with_extra(&given.settings_named(manifests::SETTING_PREFIX));
    let policy = policy.map_err(Error::Manifest)?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let mut console = Console::new(bus.clone(), policy, addresses, audit, application);
        console.abuse = runtime::AbuseReports::new(has_netfilter, &bus, protocol::bans::BANS);
        let console = Rc::new(console);
        let control = sessions::ControlSocket::new(control).map_err(Error::Socket)?;
        let door = sessions::Door::new(door).map_err(Error::Socket)?;
        prepare(&console).await;
        supervisor.ready("")?;
        tokio::select! {
            ended = runtime::supervise(&supervisor, || true) => ended.map_err(Error::Runtime),
            ended = control.serve(console.clone()) => ended.map_err(Error::Socket),
            ended = door.serve(console.clone()) => ended.map_err(Error::Door),
        }?;
        // One of the commands may have ordered this stop.
        let _ = tokio::time::timeout(FINISH_WITHIN, console.answering.write()).await;
        Ok(())
    })
}
