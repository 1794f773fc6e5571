//! The conversation in which a service asks a supervisor to start sandboxes on demand. Manifests
//! with `on_demand` define the sandboxes; the caller chooses only the manifest and the memory
//! limit.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The name of the built-in manifest, and of the role that its sandboxes start with.
pub const MANIFEST: &str = "function";
/// The maximum number of concurrent sandboxes on a node.
pub const SANDBOXES_MAX: usize = 32;
/// The exit reason of a process that finished without an error.
pub const SUCCESS: &str = "exit 0";

/// Marker of this conversation.
pub enum Sandboxes {}

impl Conversation for Sandboxes {
    type Call = StartSandbox;
    /// The error is a message for the log.
    type Answer = Result<(), String>;
    const NAME: &'static str = "sandboxes";
    const NUMBER: u8 = 38;
    const VERSION: u8 = 2;
}

/// Starts one process. It comes with three sockets: the start channel of the process, its log, and
/// a control socket. The process is killed when the caller shuts the control socket down, or exits.
/// The orchestrator writes the exit reason to the control socket, and closes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartSandbox {
    /// [`MANIFEST`] for the orchestrator, or an installed runtime for app-spawner.
    pub manifest: String,
    /// The memory limit in MiB.
    pub memory_mb: u32,
}
