//! The conversation between a process and its supervisor: grants, readiness, heartbeats and stop
//! requests.
//!
//! The supervisor is `init` for the daemons and the orchestrator for the services. The process
//! finds its end of the channel on descriptor 3. The supervisor first sends one [`StartupGrants`]
//! with all descriptors. The process then sends [`ProcessMessage::Ready`] once, and
//! [`ProcessMessage::Alive`] every one to three seconds. Either side may die at any moment:
//! the other side sees a hang-up. A process exits when its supervisor has died.

use crate::trace::Row;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The shortest interval between two heartbeats of a process, in milliseconds.
pub const HEARTBEAT_MS: u64 = 1_000;
/// A supervisor kills and restarts a process that has sent nothing for this long, in milliseconds.
pub const HANG_TIMEOUT_MS: u64 = 15_000;

/// Marker of this conversation. The process is the client. The supervisor is the server, although
/// its messages are not replies.
pub enum Start {}

impl Conversation for Start {
    type Call = ProcessMessage;
    type Answer = SupervisorMessage;
    const NAME: &'static str = "start";
    const NUMBER: u8 = 1;
    const VERSION: u8 = 2;
}

/// A message from the supervisor to the process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupervisorMessage {
    /// The first message. It carries everything that this process gets, with the descriptors in
    /// the order of `grants`. When an operator changes the guests, the built-in services that must
    /// not restart get this message again, with their new settings. A guest gets it only once.
    Packed(StartupGrants),
    /// The peer of one of the process's channels was restarted. The process must use the descriptor
    /// that comes with this message under that name from now on. Only `init` sends this, and only
    /// to the daemons.
    Attach {
        /// The grant's name. For listeners: one name for each descriptor, separated by spaces.
        name: String,
    },
    /// The process must finish its current work and exit. The supervisor kills it after a delay.
    Stop,
    /// The process must count calls and descriptors from now on, and report them with each
    /// heartbeat ([`ProcessMessage::Traced`]). This resets a running trace.
    Trace {
        /// The duration in milliseconds. Capped at [`crate::trace::TRACE_MS_MAX`].
        for_ms: u64,
    },
    /// A program of an installed server waits in sync(2). The server's init must make its data
    /// durable, and then send [`ProcessMessage::Flushed`]. `volume-mount` gets this message before
    /// a handover, and answers on its own channel.
    Flush,
}

/// Everything that a process starts with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartupGrants {
    /// The service's name, as in its manifest.
    pub service: String,
    /// The names of the descriptors, in order.
    pub grants: Vec<String>,
    /// Values that convey no authority: the region, the node's name, a size. A setting that the
    /// process does not read is an error.
    pub settings: Vec<(String, String)>,
}

/// A message from the process to its supervisor. There are no replies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessMessage {
    /// The process is ready. From now on its seccomp filter allows only the calls in the `allow`
    /// list of its profile. Sent once.
    Ready {
        /// Information for the operator, written to the log. The orchestrator reports the state of
        /// the node here.
        about: String,
    },
    /// A heartbeat: the event loop runs.
    Alive,
    /// The counts since the last report. Sent with a heartbeat, only during a trace.
    Traced {
        /// At most [`crate::trace::ROWS_MAX`].
        rows: Vec<Row>,
        /// The time span that the rows cover, in milliseconds.
        covered_ms: u64,
        /// The trace has ended.
        over: bool,
    },
    /// The process cannot serve, and a restart will not help. It exits after this message.
    Failed {
        /// A message for the operator: what failed, where, and the remedy.
        reason: String,
    },
    /// All services are about to restart, so the node should switch to a newly installed binary.
    /// Sent only from the orchestrator to `init`, which ignores it if there is no new binary, and
    /// from `init` to its launcher.
    Renew {
        /// See [`crate::schedule::ScheduleCall::Restart`]; 0: only this node restarts.
        number: u64,
    },
    /// From membership to the `init` of a locked appliance: a helper has responded.
    Share(crate::encryption::Share),
    /// The last [`SupervisorMessage::Flush`] is complete.
    Flushed,
    /// A container of an installed server has crashed, and the server's init will restart it.
    Crashed {
        /// The container's name.
        container: String,
    },
    /// From a volume service: its report has changed.
    Volume(crate::applications::VolumeReport),
}
