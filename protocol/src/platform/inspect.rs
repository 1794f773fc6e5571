//! The conversations for operators, and the daemons' status reports.
//!
//! The control socket and debug-ssh use [`Operator`], which the `console` service serves. That
//! service uses [`Inspect`] to query `init` and the orchestrator, and other services use its scopes.
//! No request of a client waits for either conversation.

use crate::cluster_settings::{ClusterCall, ClusterReport, SyncCall, SyncReport};
use crate::config::{ConfigCall, ConfigReport};
use crate::disks::{DiskCall, RegisteredDisk};
use crate::drives::{DriveCall, Drives};
use crate::roles::Role;
use crate::systems::{Piece, Progress, SignedSystem};
use crate::trace::Trace;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The maximum number of arguments of a command.
pub const WORDS_MAX: usize = 32;
/// The longest argument in bytes.
pub const WORD_BYTES_MAX: usize = 2_048;
/// The maximum size of a command's input file, in bytes.
pub const INPUT_BYTES_MAX: usize = 32 * 1024;
/// The maximum number of processes, services or log lines in one answer.
pub const LIST_MAX: usize = 1_000;
/// The longest part of an answer to the operator, in bytes.
pub const TEXT_BYTES_MAX: usize = 64 * 1024;

/// The groups of commands whose arguments can contain passwords, and so are never logged.
pub const SECRET_ARGUMENTS: [&str; 4] = ["server", "config", "unlock", "recovery-key"];

/// The command `signed`, and the scope that allows only this command: see [`crate::signed`].
pub const SIGNED: &str = "signed";

/// An operator's command and its result.
pub enum Operator {}

impl Conversation for Operator {
    type Call = OperatorCommand;
    type Answer = Outcome;
    const NAME: &'static str = "operator";
    const NUMBER: u8 = 8;
    const VERSION: u8 = 2;
    const SCOPES: &'static [&'static str] = &[SIGNED];
    fn is_in_scope(scope: &str, call: &OperatorCommand) -> bool {
        Self::SCOPES.contains(&scope)
            && call.words.first().is_some_and(|first| first == scope)
            && call.role == Role::Inspect
    }
}

/// A command, as the operator typed it after `trousseau`: for example `["key", "create",
/// "laptop"]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorCommand {
    /// The arguments: at most [`WORDS_MAX`], each of at most [`WORD_BYTES_MAX`] bytes.
    pub words: Vec<String>,
    /// Whether the answer must be JSON instead of text.
    pub json: bool,
    /// The contents of the file that the command names. The client reads it on the operator's
    /// machine. At most [`INPUT_BYTES_MAX`] bytes.
    pub input: Option<String>,
    /// The operator's role. The `console` service refuses commands that need a higher one. It
    /// trusts debug-ssh here, which has verified the operator's key. Access to the directory of the
    /// control socket implies full control of the node.
    pub role: Role,
}

impl OperatorCommand {
    /// A leading argument that is followed by the caller's name. The caller is not a separate
    /// field, because the format must stay compatible: the command line of one release may talk to
    /// the `console` service of another.
    const BY: &str = "--by";

    /// Records on whose behalf a service forwards this command, for the audit log.
    pub fn by(mut self, caller: String) -> Self {
        self.words.splice(..0, [Self::BY.into(), caller]);
        self
    }

    /// Removes and returns the caller that [`OperatorCommand::by`] added.
    pub fn take_caller(&mut self) -> Option<String> {
        let has_caller = matches!(self.words.as_slice(), [first, _, ..] if first == Self::BY);
        has_caller.then(|| self.words.drain(..2).nth(1))?
    }
}

/// One part of the answer. The last part has `more == false`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The exit status: 0 success, 1 refused or failed, 2 usage error. Valid in the last part.
    pub status: u8,
    /// The output, at most [`TEXT_BYTES_MAX`]. It goes to standard error if `status` is not 0.
    pub text: String,
    /// Whether another part follows.
    pub more: bool,
}

/// The conversation that the `console` service has with `init` and with the orchestrator. It
/// connects to both by name, through the bus.
pub enum Inspect {}

impl Conversation for Inspect {
    type Call = InspectCall;
    type Answer = InspectAnswer;
    const NAME: &'static str = "inspect";
    const NUMBER: u8 = 9;
    const VERSION: u8 = 7;
    const SCOPES: &'static [&'static str] = &[
        scope::STATUS,
        scope::CONFIG,
        scope::DISKS,
        scope::UPDATER,
        scope::APPS,
    ];

    fn is_in_scope(scope: &str, call: &InspectCall) -> bool {
        call.scope() == scope
    }
}

/// The scopes of [`Inspect`]. Except for `status`, each is named after the system service to which
/// init passes its connections.
pub mod scope {
    /// The reports that change nothing and contain no secret.
    pub const STATUS: &str = "status";
    /// `node.toml`, the guests, and an appliance's screen.
    pub const CONFIG: &str = "config";
    /// Extra disks, and disk encryption.
    pub const DISKS: &str = "disks";
    /// The systems of an appliance.
    pub const UPDATER: &str = "updater";
    /// Uploads and installations.
    pub const APPS: &str = "apps";
}

impl InspectCall {
    /// Its [`scope`], or the name of the conversation if it is in none.
    pub fn scope(&self) -> &'static str {
        use InspectCall::*;
        match self {
            Node
            | Processes { .. }
            | Services
            | Disks(DiskCall::List)
            | Drives(DriveCall::List) => scope::STATUS,
            Config(_) | WebConfig(_) | ClusterConfig(_) | SyncSettings(_) | ReloadGuests
            | ShowCluster(_) => scope::CONFIG,
            Disks(_) | Drives(_) | Unlock(_) | ReplaceRecoveryKey | ConfirmRecoveryKey(_) => {
                scope::DISKS
            }
            InstallSystem { .. }
            | ReadSystem { .. }
            | ReceivePiece { .. }
            | WithdrawSystem { .. } => scope::UPDATER,
            ReceiveSystem { .. }
            | KeepUpload { .. }
            | StartApps(_)
            | AppsReport(_)
            | Trust { .. } => scope::APPS,
            Logs { .. }
            | Restart { .. }
            | Trace { .. }
            | Traced { .. }
            | Power(_)
            | Renew
            | RestartNode => Inspect::NAME,
        }
    }
}

/// A call from the `console` service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InspectCall {
    /// To `init`: every process of the node, as the kernel reports it →
    /// [`InspectAnswer::Processes`].
    Processes {
        /// Whether to list their descriptors and sockets, which reads all sockets of the host.
        with_descriptors: bool,
        /// The lowest [`Process::host_pid`] to list.
        from_pid: u32,
    },
    /// To `init`: the state of the node → [`InspectAnswer::Node`].
    Node,
    /// To the orchestrator: its services → [`InspectAnswer::Services`]. To `init`: the daemons.
    Services,
    /// To `init`, which collects the output of all processes: the last lines →
    /// [`InspectAnswer::Logs`].
    Logs {
        /// Only lines of this service.
        service: Option<String>,
        /// At most [`LIST_MAX`].
        lines: u32,
    },
    /// Restarts a service → [`InspectAnswer::Done`]. To the orchestrator for services, to `init`
    /// for daemons.
    Restart {
        /// The service.
        service: String,
    },
    /// To the supervisor of the service: starts a trace → [`InspectAnswer::Done`]. Restarts a trace
    /// that is running.
    Trace {
        /// The service.
        service: String,
        /// The duration in milliseconds, at most [`crate::trace::TRACE_MS_MAX`].
        for_ms: u64,
    },
    /// To the same supervisor: the results of the trace so far → [`InspectAnswer::Traced`].
    Traced {
        /// The service.
        service: String,
    },
    /// To `init`: stops all processes in order, then performs the action → [`InspectAnswer::Done`],
    /// or [`InspectAnswer::Refused`] if the node cannot perform it.
    Power(Power),
    /// To `init`: stops all processes in order, and starts the node with the program that is
    /// installed now → [`InspectAnswer::Done`], or [`InspectAnswer::Refused`] if that program is
    /// already running.
    Renew,
    /// To `apps`: a chunk of an uploaded system image or server → [`InspectAnswer::Done`]. Offset 0
    /// starts a new file.
    ReceiveSystem {
        /// The number of bytes before this chunk.
        offset: u64,
        /// The chunk.
        #[serde(with = "crate::bytes")]
        bytes: Vec<u8>,
    },
    /// To `updater`: the file is complete. The next boot uses it →
    /// [`InspectAnswer::Done`].
    InstallSystem {
        /// The BLAKE3 hash of the file.
        hash: [u8; 32],
    },
    /// To `init`: shuts the node down cleanly and restarts it → [`InspectAnswer::Done`], or
    /// [`InspectAnswer::Refused`] if nothing would start the node again.
    RestartNode,
    /// To `apps`: the file of [`InspectCall::ReceiveSystem`] is complete, and
    /// contains a server → [`InspectAnswer::Done`].
    KeepUpload {
        /// The BLAKE3 hash of the file.
        hash: [u8; 32],
    },
    /// To `apps`: starts `installer` → [`InspectAnswer::Done`].
    StartApps(crate::apps::Request),
    /// To `apps`: the state of that process → [`InspectAnswer::Apps`].
    AppsReport(crate::apps::Kind),
    /// To `config`: reads the installed servers and the operator's services again, and sends the
    /// new policy to the daemons → [`InspectAnswer::Done`]. Repeating it is harmless.
    ReloadGuests,
    /// To `apps`: accepts applications that these nodes have signed → [`InspectAnswer::Done`].
    /// Harmless to repeat.
    Trust {
        /// Their keys.
        nodes: Vec<crate::cluster::NodeKey>,
        /// Do nothing if this node has a list of trusted nodes already.
        is_initial: bool,
    },
    /// To `config`: shows or changes `node.toml` → [`InspectAnswer::Config`].
    Config(ConfigCall),
    /// To `disks`: unlocks the data partition with this recovery key, and starts the whole node →
    /// [`InspectAnswer::Done`].
    Unlock(String),
    /// To `disks`: generates a recovery key, which is not valid yet →
    /// [`InspectAnswer::RecoveryKey`].
    ReplaceRecoveryKey,
    /// To `disks`: makes that key valid in place of the old one → [`InspectAnswer::Done`].
    ConfirmRecoveryKey(String),
    /// To `disks`: lists or changes the extra disks → [`InspectAnswer::Disks`].
    Disks(DiskCall),
    /// To `updater`: a piece of [`Machine::pending_system`] → [`InspectAnswer::Piece`].
    ReadSystem {
        /// [`SignedSystem::digest`].
        digest: [u8; 32],
        /// The number of bytes before the piece.
        offset: u64,
    },
    /// To `updater`: a piece of a system from another node → [`InspectAnswer::Progress`]. After the
    /// last piece, it verifies and installs the system. Harmless to repeat.
    ReceivePiece {
        /// The name of that node, for the log.
        sender: String,
        /// The piece.
        piece: Piece,
    },
    /// To `disks`: reads or adds physical disks → [`InspectAnswer::Drives`].
    Drives(DriveCall),
    /// To `updater`: removes [`Machine::pending_system`] if it is this one, so that the next boot
    /// starts the running system → [`InspectAnswer::Done`]. Harmless to repeat.
    WithdrawSystem {
        /// [`SignedSystem::digest`].
        digest: [u8; 32],
    },
    /// To `config`: the state of the cluster, for an appliance's screen and its setup page →
    /// [`InspectAnswer::DueInMs`]. `None` only asks when it needs it.
    ShowCluster(Option<ClusterSummary>),
    /// To `config`: like [`InspectCall::Config`], within the limits of the web console.
    WebConfig(ConfigCall),
    /// To `config`: shows or edits the cluster's settings → [`InspectAnswer::ClusterConfig`].
    ClusterConfig(ClusterCall),
    /// To `config`: applies the cluster's settings → [`InspectAnswer::SyncSettings`].
    SyncSettings(SyncCall),
}

/// A program that has been installed in place of the running one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upgrade {
    /// It has not been started yet.
    Waits,
    /// It did not become ready, for this reason, and the previous program was started again.
    Failed(String),
}

/// What `status` reports about the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSummary {
    /// Whether the node belongs to a cluster with other nodes.
    pub is_member: bool,
    /// A few sentences for the screen.
    pub description: String,
}

/// The action to take after all processes have stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Power {
    /// Powers the machine off. A node that shares its host only exits.
    Off,
    /// Restarts the machine.
    Reboot,
}

/// An answer to the `console` service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InspectAnswer {
    /// As many as fit into a message, and the `from_pid` of the others.
    Processes(Vec<Process>, Option<u32>),
    /// See [`Node`].
    Node(Box<Node>),
    /// At most [`LIST_MAX`].
    Services(Vec<Service>),
    /// The oldest first. At most [`LIST_MAX`] lines, and at most [`TEXT_BYTES_MAX`] in total.
    Logs(Vec<String>),
    /// See [`Trace`].
    Traced(Trace),
    /// Done, without a result.
    Done,
    /// The call failed: the reason.
    Refused(String),
    /// See [`ConfigReport`].
    Config(ConfigReport),
    /// The new recovery key.
    RecoveryKey(String),
    /// At most [`crate::disks::DISKS_MAX`].
    Disks(Vec<RegisteredDisk>),
    /// See [`Piece`].
    Piece(Piece),
    /// See [`Progress`].
    Progress(Progress),
    /// The time until `config` needs the next [`ClusterSummary`]; `None`: never.
    DueInMs(Option<u64>),
    /// See [`Drives`].
    Drives(Drives),
    /// See [`crate::apps::Report`].
    Apps(crate::apps::Report),
    /// Like [`Self::Refused`], with a code that the web console translates.
    Failed(crate::message::Message),
    /// See [`ClusterReport`].
    ClusterConfig(Box<ClusterReport>),
    /// See [`SyncReport`].
    SyncSettings(SyncReport),
}

/// The state of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// The address of its S3 endpoint: `ip:port`.
    pub s3: String,
    /// Its S3 region.
    pub region: String,
    /// The program's version.
    pub version: String,
    /// The release of the running kernel, as `uname -r` prints it.
    pub kernel: String,
    /// Milliseconds since `init` started.
    pub uptime_ms: u64,
    /// Whether every service is ready.
    pub ready: bool,
    /// Whether the node was first started without an invitation, so that it creates its own
    /// cluster.
    pub founder: bool,
    /// The features that the host lacks, with one message per feature.
    pub missing: Vec<String>,
    /// The state of the machine, if the node runs as an appliance.
    pub machine: Option<Machine>,
    /// `None`: the node runs the installed program, or cannot start another one automatically.
    pub upgrade: Option<Upgrade>,
    /// When an unconfirmed configuration rolls back, in milliseconds since the boot.
    pub rollback_at_ms: Option<u64>,
}

/// An appliance: a machine that runs nothing but the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Its global addresses, at most [`LIST_MAX`].
    pub addresses: Vec<String>,
    /// The memory that the kernel manages, in bytes (`MemTotal` of proc_meminfo(5)).
    pub memory_bytes: u64,
    /// The memory that programs could allocate without swapping (`MemAvailable`).
    pub memory_available_bytes: u64,
    /// The state of the data partition.
    pub encryption: crate::encryption::DiskEncryption,
    /// Whether the firmware enforces Secure Boot.
    pub has_secure_boot: bool,
    /// The fingerprints of the keys whose systems it installs. Without any, `install` accepts every
    /// system.
    pub upgrade_keys: Vec<String>,
    /// The system that was installed and has not been started, if it is signed.
    pub pending_system: Option<SignedSystem>,
}

/// Whether a process is too new to have named itself. The kernel names a process that executes a
/// descriptor after its number or, since Linux 6.14, after its file.
pub fn is_name_from_exec(name: &str) -> bool {
    name.starts_with("memfd:") || name.parse::<u32>().is_ok()
}

/// One process, as the kernel reports it (proc(5)).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The name of its service, from its `comm`.
    pub name: String,
    /// The process id in the PID namespace of `init`.
    pub pid: u32,
    /// The process id in the PID namespace in which `trousseau up` was started. 0 if unknown.
    pub host_pid: u32,
    /// The resident set size in bytes.
    pub resident_bytes: u64,
    /// The proportional set size in bytes, in which shared pages are divided between the processes.
    pub proportional_bytes: u64,
    /// User and system time in milliseconds.
    pub cpu_ms: u64,
    /// The number of threads.
    pub threads: u32,
    /// `Seccomp` of /proc/PID/status: 0 none, 2 filter.
    pub seccomp: u32,
    /// Effective capabilities.
    pub capabilities: u64,
    /// `NoNewPrivs`.
    pub no_new_privs: bool,
    /// The open descriptors: number and target, for example `socket:[123]`, `/blocks/ab…`,
    /// `anon_inode:[eventpoll]`.
    pub descriptors: Vec<(u32, String)>,
    /// The peers of the sockets among them, by descriptor number.
    pub sockets: Vec<(u32, SocketEnd)>,
}

/// The peer of a socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SocketEnd {
    /// A Unix socket: the node's processes that hold its other end. Empty if it is a listener, if
    /// its other end is closed, or if a process outside the node holds it.
    Unix(Vec<String>),
    /// TCP or UDP.
    Inet {
        /// Its own `ip:port`.
        own: String,
        /// The `ip:port` of its peer, even while it is still connecting.
        peer: Option<String>,
    },
    /// A socket in the empty network namespace of the services. It cannot reach any other process.
    EmptyNetwork,
    /// Unknown, because the kernel does not have UNIX_DIAG.
    Unknown,
}

/// The prefix of [`Service::state`] for a service that runs on other nodes. The names of the nodes
/// follow.
pub const ELSEWHERE: &str = "on ";
/// The state of a placed service that runs on no node.
pub const NOT_PLACED: &str = "not placed";
/// The state of a guest that was removed or replaced, and has not exited yet.
pub const STOPPING: &str = "stopping";
/// The state of a server that was stopped because it was idle. The next client starts it.
pub const IDLE: &str = "idle";

/// One supervised process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Its name.
    pub name: String,
    /// The process id in the PID namespace of `init`; 0 if it does not run.
    pub pid: u32,
    /// `starting`, `ready`, `waiting` (for its next start), [`STOPPING`], [`IDLE`], `stopped` or
    /// `failed`. For a service that is placed on other nodes: [`ELSEWHERE`] and their names, or
    /// [`NOT_PLACED`].
    pub state: String,
    /// The number of restarts.
    pub restarts: u32,
    /// The reason for its last exit: `exit 1`, `crash SIGSEGV`, `filter violation socket`, `hang`,
    /// `memory limit`, `stopped`, or a reason that the process itself reported.
    pub last_reason: String,
    /// The name and the kind of each grant.
    pub grants: Vec<(String, String)>,
    /// The features that this service needs and the host does not provide.
    pub missing: Vec<String>,
    /// The system calls that its seccomp filter denied since the node started: name and count. Each
    /// one killed a process of the service.
    pub denied: Vec<(String, u32)>,
    /// The number of its crashes, plus those of its containers since it became ready.
    pub crashes: u32,
    /// The names of its containers that are in a crash loop, and its own name if it is in one.
    pub crash_loops: Vec<String>,
    /// For a replicated application: the report of its volume on this node.
    pub volume: Option<crate::applications::VolumeReport>,
}
