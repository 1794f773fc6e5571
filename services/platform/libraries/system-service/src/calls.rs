//! The calls of a system service to init.

use crate::files::Version;
use crate::{Board, DisksNotice, NodeNotice, SystemsNotice};
use manifests::EndpointRange;
use protocol::Conversation;
use protocol::drives::Drives;
use protocol::encryption::Share;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// A system service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "see the scopes of the same names")]
pub enum SystemService {
    Config,
    Disks,
    Updater,
    Apps,
}

impl SystemService {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Config, Self::Disks, Self::Updater, Self::Apps];

    /// The name of its manifest.
    pub fn name(self) -> &'static str {
        match self {
            Self::Config => "_config",
            Self::Disks => "_disks",
            Self::Updater => "_updater",
            Self::Apps => "_apps",
        }
    }

    /// The one that serves this [scope](protocol::inspect::scope).
    pub fn of_scope(scope: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|one| one.name().strip_prefix('_') == Some(scope))
    }
}

/// Marker of this conversation, which has one call at a time. Both ends run the same program.
pub enum Calls {}

impl Conversation for Calls {
    type Call = Call;
    type Answer = Answer;
    const NAME: &'static str = "system";
    const NUMBER: u8 = 200;
    const VERSION: u8 = 1;
}

/// A call. Unless it names its answer, that is [`Answer::Done`] or [`Answer::Failed`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Call {
    /// → [`Answer::Board`].
    Board,
    /// The same, and the caller is about to handle all changes of the board.
    BeginTurn,
    /// It has handled them, and published the results.
    EndTurn(WakeUp),
    /// → [`Answer::Addresses`].
    Addresses,
    /// Writes a line to the screen and the serial line, and not to the log.
    Announce(String),
    /// Stops the node so that it starts again. An appliance does not reboot.
    RestartNode,
    /// Replaces [`Board::node`].
    PublishNode(NodeNotice),
    /// The settings of a daemon, for the next [`Call::Apply`].
    Settings(String, Vec<(String, String)>),
    /// The names of the custom services. The first ones come with a new sealed program.
    Programs(Vec<String>),
    /// Starts, updates and stops daemons.
    Apply(Plan),
    /// Opens the listener for web sites, unless there is one.
    ListenForWeb(SocketAddr),
    /// Tries to listen at an address → [`Answer::Errno`].
    Probe(SocketAddr),
    /// → [`Answer::Setup`].
    Setup,
    /// Replaces [`Board::disks`].
    PublishDisks(DisksNotice),
    /// Replaces the list of drives.
    PublishDrives(Drives),
    /// → [`Answer::Shares`].
    TakeShares,
    /// Replaces [`Board::systems`].
    PublishSystems(SystemsNotice),
}

impl Call {
    /// Whether `caller` may make this call.
    pub fn is_open_to(&self, caller: SystemService) -> bool {
        use SystemService::{Apps, Config, Disks, Updater};
        match self {
            Self::Board | Self::BeginTurn | Self::EndTurn(_) => true,
            Self::Announce(_) => caller != Apps,
            Self::Addresses | Self::RestartNode => matches!(caller, Config | Disks),
            Self::PublishNode(_)
            | Self::Settings(..)
            | Self::Programs(_)
            | Self::Apply(_)
            | Self::ListenForWeb(_)
            | Self::Probe(_)
            | Self::Setup => caller == Config,
            Self::PublishDisks(_) | Self::PublishDrives(_) | Self::TakeShares => caller == Disks,
            Self::PublishSystems(_) => caller == Updater,
        }
    }
}

/// An answer.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// Done, without a result.
    Done,
    /// The reason, for the operator.
    Failed(String),
    /// See [`Board`].
    Board(Box<Board>),
    /// The external addresses of the machine, with IPv4 first because it is easier to type.
    Addresses(Vec<IpAddr>),
    /// The error number of bind(2), if it has failed.
    Errno(Option<i32>),
    /// The shares of the disk's key that membership has received since the last call.
    Shares(Vec<Share>),
    /// What the setup page shows. After each start of `setup`, it comes with the channel to it.
    Setup {
        /// The text with which debug-ssh has reported that it is ready.
        ssh: String,
        /// The last log lines of the bus and of membership.
        log: Vec<String>,
    },
}

/// When a system service needs its next turn, besides for a client or a change of the board.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct WakeUp {
    /// After this time.
    pub after: Option<Duration>,
    /// When one of these files no longer has this version.
    pub files: Vec<(PathBuf, Option<Version>)>,
}

/// What init runs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// The daemons that run. Init knows their order and their grants.
    pub daemons: Vec<String>,
    /// The processes that restart now. Init ignores those that are not its daemons.
    pub restarts: Vec<String>,
    /// Whether the node has guests.
    pub has_guests: bool,
    /// The listeners at their own addresses.
    pub listeners: Vec<GuestListener>,
    /// The highest limit on open files in any manifest.
    pub open_files: u32,
    /// The keys for ssh, a line `ROLE KEYTYPE BASE64 [COMMENT]` for each; `None`: the file
    /// `ssh/authorized_keys` of the data directory.
    pub ssh_keys: Option<String>,
    /// Further such lines, from the settings of the cluster.
    pub cluster_ssh_keys: String,
    /// Whether port forwarding is requested from the home router.
    pub opens_ports: bool,
}

impl Plan {
    /// Whether this daemon gets new settings while it runs. The others must restart.
    pub fn takes_updates(daemon: &str) -> bool {
        matches!(
            daemon,
            "setup" | "bus" | "orchestrator" | manifests::APP_SPAWNER
        )
    }
}

/// A listener of a guest.
#[derive(Debug, Serialize, Deserialize)]
pub struct GuestListener {
    /// Its address and ports.
    pub range: EndpointRange,
    /// Why it must not be opened.
    pub obstacle: Option<String>,
    /// Whether init keeps trying while the address is in use. If several nodes share a host, only
    /// one at a time can bind the address of a replicated server.
    pub is_retried: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_config_decides_what_runs_and_only_disks_gets_shares() {
        let callers = |call: Call| {
            Vec::from_iter(
                SystemService::ALL
                    .into_iter()
                    .filter(|one| call.is_open_to(*one)),
            )
        };
        let settings = Call::Settings("debug-ssh".into(), Vec::new());
        for call in [
            Call::Apply(Plan::default()),
            Call::Programs(Vec::new()),
            settings,
        ] {
            assert_eq!(callers(call), [SystemService::Config]);
        }
        assert_eq!(callers(Call::TakeShares), [SystemService::Disks]);
    }
}
