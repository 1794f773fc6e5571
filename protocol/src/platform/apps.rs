//! How the `console` service has `apps` run an installer. `apps` decodes neither commands nor
//! events.

use serde::{Deserialize, Serialize};

/// The maximum length of [`Report::events`].
pub const EVENTS_BYTES_MAX: usize = crate::wire::MESSAGE_BYTES_MAX - 1_024;

/// An [`OperatorCommand`](crate::inspect::OperatorCommand) with only this word requests a
/// [`Request::Tunnel`]. The job sends it with the number. After the response to the former, both
/// connections carry the tunnel's packets.
pub const TUNNEL: &str = "--tunnel";

/// The work of one installer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// An administrator's command: the `Command` of the crate `app-commands`, in JSON.
    Command(String),
    /// Lists the installed servers.
    List,
    /// Installs and removes the cluster's replicated applications, after verifying their
    /// signatures.
    Sync,
    /// Serves the command line that waits at the socket with this number in the data directory.
    /// Only the node's owner can create that socket, so the request itself grants nothing.
    Owner(u64),
    /// Serves an administrator's command line on another computer.
    Tunnel {
        /// Identifies the waiting session to the `console` service.
        number: u64,
        /// The administrator, for the audit log.
        caller: String,
    },
}

/// The kind of a [`Request`]. One of each kind can run at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// [`Request::Command`].
    Command,
    /// [`Request::List`].
    List,
    /// [`Request::Sync`].
    Sync,
    /// [`Request::Owner`] or [`Request::Tunnel`]. It has no [`Report`], because its events go to the
    /// command line.
    Owner(u64),
}

impl Request {
    /// Its kind.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Command(_) => Kind::Command,
            Self::List => Kind::List,
            Self::Sync => Kind::Sync,
            Self::Owner(number) | Self::Tunnel { number, .. } => Kind::Owner(*number),
        }
    }
}

/// The state of the last request of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Whether its process exists.
    pub is_running: bool,
    /// The end of the file with its events.
    #[serde(with = "crate::bytes")]
    pub events: Vec<u8>,
}
