//! The conversation between metadata and the local orchestrator, and the placement of services on
//! nodes.
//!
//! Services whose manifest has a `[placement]` run on some nodes only. Shard 0 of metadata chooses
//! these nodes. A node runs such a service as long as it holds a *lease*. Each second, its metadata
//! service requests a lease from the leader of shard 0. The lease lasts [`LEASE_MS`] from the
//! moment of the *request*. Without a new lease, the orchestrator begins to stop the service
//! [`STOP_GRACE_MS`] before the lease expires, and kills it at the expiry.
//!
//! The leader starts the service on another node when the first node has reported that the service
//! has stopped, or when the lease has expired by the leader's own clock. Clocks run at different
//! rates, so the leader adds [`MARGIN_PERCENT`] to the duration. So a service with `count = 1`
//! never runs twice, whichever node is disconnected.
//!
//! Leases are measured in the time since boot, including suspended time (CLOCK_BOOTTIME of
//! clock_gettime(2)). It is the same for all processes of a node, and nobody can set it. There is
//! one case that no lease covers: if a whole machine is paused, its services run for an instant
//! after it resumes.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The duration of a node's lease on its placed services, in milliseconds, from the moment of the
/// request.
pub const LEASE_MS: u64 = 10_000;
/// The leader's safety margin on the duration of a lease, in percent.
pub const MARGIN_PERCENT: u64 = 10;
/// The time between the request to stop a service and the expiry of its lease, in milliseconds. The
/// service can use it to finish its current work.
pub const STOP_GRACE_MS: u64 = 4_000;
/// The interval at which a node requests a lease, in milliseconds.
pub const REPORT_INTERVAL_MS: u64 = 1_000;
/// The maximum number of placed services of a cluster.
pub const PLACED_MAX: usize = 32;
/// The largest `count` of a service.
pub const COUNT_MAX: u8 = 16;

/// Marker of this conversation.
pub enum Schedule {}

impl Conversation for Schedule {
    type Call = ScheduleCall;
    type Answer = ScheduleAnswer;
    const NAME: &'static str = "schedule";
    const NUMBER: u8 = 24;
    const VERSION: u8 = 1;
}

/// A call from metadata to the local orchestrator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleCall {
    /// The current state → [`ScheduleAnswer::Here`]. No side effect.
    GetState,
    /// Runs the listed placed services and stops the others, unless the lease has already expired →
    /// [`ScheduleAnswer::Here`]. Harmless to repeat. A call never shortens a lease.
    Run {
        /// The names of the services. Those that this node does not offer are ignored.
        services: Vec<String>,
        /// Each placed service that does not run here, with the nodes that run it. Shown to
        /// operators, and used to route this node's calls to it. Includes services that this node
        /// does not offer.
        elsewhere: Vec<(String, Vec<String>)>,
        /// The expiry of the lease, in milliseconds since boot.
        until_ms: u64,
    },
    /// Restarts every service, one after the other, metadata last → [`ScheduleAnswer::Here`],
    /// without waiting. Each number takes effect once, so the call is harmless to repeat.
    Restart {
        /// Higher than all earlier numbers.
        number: u64,
    },
}

/// The orchestrator's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleAnswer {
    /// The state after the call has taken effect.
    Here(LocalServices),
}

/// The placed services that a node offers and runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalServices {
    /// The services with a `[placement]` in the manifests of this node. At most [`PLACED_MAX`].
    pub offers: Vec<Offer>,
    /// The names of the services that are running, stopping or about to start.
    pub running: Vec<String>,
    /// The number of the last [`ScheduleCall::Restart`] after which every service is ready again; 0
    /// if there was none since the orchestrator started.
    pub restarted: u64,
}

/// A service that can be placed on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Its name.
    pub service: String,
    /// The number of nodes on which it must run: 1 to [`COUNT_MAX`].
    pub count: u8,
    /// How these nodes are spread across zones.
    pub zones: ZoneRule,
}

/// How a service's instances are spread across zones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ZoneRule {
    /// Each node is in a different zone, as long as there are enough zones.
    Distinct,
    /// No rule.
    Any,
}

/// The state of a node, which it sends to the leader of shard 0 every [`REPORT_INTERVAL_MS`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Generated randomly when this metadata process started.
    pub life: u64,
    /// Increases with each report of one process, unless it repeats one that was answered. The
    /// leader ignores reports that arrive out of order.
    pub number: u64,
    /// The state of its orchestrator after it applied the answer to the previous report.
    pub here: LocalServices,
    /// The shards that this node leads.
    pub leads: Vec<LedShard>,
    /// The number of blocks that were acknowledged before all copies existed, and are still missing
    /// some.
    pub behind: u64,
}

/// The state of a shard, as reported by its leader. Nodes are identified by their Raft node
/// numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedShard {
    /// The shard.
    pub shard: u16,
    /// Raft's term. If two nodes claim to lead, the higher term wins.
    pub term: u64,
    /// The voters. During a change of voters, the old and the new ones.
    pub voters: Vec<u64>,
    /// The voters that respond and whose log is at most a few entries behind.
    pub caught_up: Vec<u64>,
    /// Whether no change of voters is in progress.
    pub settled: bool,
}

/// The leader's response to a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceAssignment {
    /// The services that the node must run, for [`LEASE_MS`] from the moment at which it sent the
    /// report.
    pub services: Vec<String>,
    /// Each other placed service, with the nodes that run it.
    pub elsewhere: Vec<(String, Vec<String>)>,
    /// See [`ScheduleCall::Restart`].
    pub restart: Option<u64>,
}

/// The schedule, for the operator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleReport {
    /// Each placed service with the names of its nodes.
    pub services: Vec<(String, Vec<String>)>,
    /// The names of the drained nodes.
    pub draining: Vec<String>,
    /// The rolling restart in progress.
    pub rolling: Option<RollingReport>,
    /// Why the last rolling restart was aborted; `None` if it was not.
    pub stopped: Option<String>,
}

/// The progress of a rolling restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollingReport {
    /// The names of the nodes that have restarted.
    pub done: Vec<String>,
    /// The node that is restarting.
    pub now: Option<String>,
    /// The names of the remaining nodes, in order.
    pub next: Vec<String>,
    /// The condition that the restart is waiting for.
    pub waits: String,
}
