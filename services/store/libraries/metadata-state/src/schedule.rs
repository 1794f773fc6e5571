//! The schedule: the nodes of each placed service, the nodes that are being drained, and the
//! progress of a rolling restart. It is one row of shard 0.
//!
//! The proposer computes the whole next schedule (modules `service_plan` and `rolling_restart` of
//! `metadata`), and the command contains it. So replicas with different versions of the program
//! agree. The change replaces exactly the version that the proposer has read.

use super::Outcome;
use super::changes::{self, Changes};
use super::rows;
use super::store::Rows;
use crate::Error;
use protocol::bus::NAME_BYTES_MAX;
use protocol::cluster::{NODES_MAX, NodeKey};
use protocol::metadata::{MetadataError, Reply};
use protocol::schedule::PLACED_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum length of the reason for aborting a rolling restart, in bytes.
pub const ABORT_REASON_BYTES_MAX: usize = 512;

/// The maximum number of placed services and replicated applications together. A replica of release
/// 0.3 refuses a schedule with more than [`PLACED_MAX`].
pub const SCHEDULED_MAX: usize = PLACED_MAX + 256;

/// The stored schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Incremented by each change; 0 before the first.
    pub version: u64,
    /// The nodes on which each placed service must run. At most [`SCHEDULED_MAX`] services.
    pub services: BTreeMap<String, BTreeSet<NodeKey>>,
    /// The nodes that are being drained. They run no placed service and hand off shard leadership
    /// where possible.
    pub draining: BTreeSet<NodeKey>,
    /// The number of the last rolling restart.
    pub restarts: u64,
    /// The rolling restart in progress.
    pub rolling: Option<RollingRestart>,
    /// The reason why the last rolling restart was aborted.
    pub stopped: Option<String>,
}

/// A rolling restart in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollingRestart {
    /// The nodes that have restarted and are back in service.
    pub done: BTreeSet<NodeKey>,
    /// The node that is currently restarting.
    pub now: Option<NodeKey>,
    /// Whether the current node has been told to restart. That happens once it has transferred the
    /// leadership of all its shards to other nodes.
    pub is_ordered: bool,
}

/// Replaces the schedule with `next`. `Refused` unless the version of `next` is the current version
/// plus one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleChange {
    /// The whole next schedule.
    pub next: Schedule,
}

impl Schedule {
    /// Whether it is too large for earlier releases.
    pub fn needs_release_0_4(&self) -> bool {
        self.services.len() > PLACED_MAX
    }

    /// The nodes that should give up shard leadership: draining nodes and the restarting node.
    pub fn excluded_leaders(&self) -> BTreeSet<NodeKey> {
        let restarting = self.rolling.iter().filter_map(|rolling| rolling.now);
        self.draining.iter().copied().chain(restarting).collect()
    }

    /// The number of the rolling restart, if `node` has been told to restart now.
    pub fn restart_of(&self, node: &NodeKey) -> Option<u64> {
        let rolling = self.rolling.as_ref()?;
        (rolling.is_ordered && rolling.now == Some(*node)).then_some(self.restarts)
    }

    fn is_valid(&self) -> bool {
        let is_bounded = |nodes: &BTreeSet<NodeKey>| nodes.len() <= NODES_MAX;
        self.services.len() <= SCHEDULED_MAX
            && self
                .services
                .keys()
                .all(|name| name.len() <= NAME_BYTES_MAX)
            && self.services.values().all(is_bounded)
            && is_bounded(&self.draining)
            && self.rolling.iter().all(|rolling| is_bounded(&rolling.done))
            && self
                .stopped
                .iter()
                .all(|why| why.len() <= ABORT_REASON_BYTES_MAX)
    }
}

/// The schedule; empty before the first change.
pub fn schedule<R: Rows>(rows: &R) -> Result<Schedule, Error> {
    Ok(changes::get(rows, &rows::schedule(), "schedule")?.unwrap_or_default())
}

pub(super) fn change<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &ScheduleChange,
) -> Result<Outcome, Error> {
    let present = schedule(changes.rows)?;
    let next = &change.next;
    if present.version.checked_add(1) != Some(next.version) || !next.is_valid() {
        let why = "the service schedule was changed concurrently; try again";
        return Ok(Err(MetadataError::Refused(why.into())));
    }
    changes.put(rows::schedule(), next)?;
    Ok(Ok(Reply::Done))
}
