//! The decisions of commands as functions of a report, without a console. The simulation of the
//! cluster (`qemu-tests/simulation`) checks them.

use crate::{leaving, safety, status};
use protocol::cluster::NodeKey;
use protocol::health::{Health, Safety};
use serde_json::Value;

/// The field `cluster` of `status --json`, for a cluster without applications or extra disks.
pub fn cluster_status(safety: &Safety) -> Value {
    status::cluster(safety, &[], safety::assess(safety)).1
}

/// Why `node leave` refuses to remove this node; `None` if it may leave.
pub fn refusal_to_leave(health: &Health, key: &NodeKey) -> Option<String> {
    leaving::blocking_reason(health, key, &health.name_of(key))
}
