//! The `[job]` table of a manifest.

use serde::Deserialize;

/// The name of the memory file in which a job gets its task and leaves its result.
pub const TASK_FILE: &str = "task";

/// A process that does one task for the process that starts it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    /// The processes that start it.
    pub started_by: Vec<String>,
    /// A name for the directory that it gets as its whole file system. Defaults to an empty one.
    #[serde(default)]
    pub directory: Option<String>,
    /// What it shares with the host.
    #[serde(default)]
    pub isolation: Isolation,
    /// With [`Isolation::ProfileOnly`]: its profile lets it create sockets, so it needs no bus for its
    /// `calls`.
    #[serde(default)]
    pub creates_sockets: bool,
}

/// How strongly a process is isolated from the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Isolation {
    /// Its own namespaces and user, in the empty network namespace.
    #[default]
    Full,
    /// Like `Full`, but in the host's network namespace: for the bus, which creates the sockets.
    HostNetwork,
    /// Keeps the host's root directory, user and network. The orchestrator needs them to isolate
    /// the services. The seccomp profile still applies.
    ProfileOnly,
}
