//! The health of a group's members, as shown to the operator. Available even on followers, and
//! during membership changes.

use super::Group;
use super::members::{is_within_lag, voter_sets};
use openraft::async_runtime::WatchReceiver;
use protocol::backlog::LogProgress;
use protocol::health::ShardHealth;
use std::collections::BTreeSet;

/// A voter that lags by at most this many entries counts as current. This allows for a busy disk
/// that is a few seconds of writes behind.
const CURRENT_LAG_MAX: u64 = 1_024;

impl Group {
    /// Returns the state of the shard, as this node knows it.
    ///
    /// A change of voters needs the old ones until it is complete, so the leader reports them until
    /// then. Other nodes report the old and the new voters, because an election may need any of
    /// them. So does a leader without both majorities, since it can decide nothing.
    pub fn health(&self) -> ShardHealth {
        let leads = self.is_leader();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if self.is_discarded() {
            return ShardHealth {
                shard: self.number(),
                term: 0,
                applied: 0,
                current: None,
                voters: Vec::new(),
            };
        }
        let sets = voter_sets(&metrics);
        let current_of = |voters: &BTreeSet<u64>| -> Vec<u64> {
            let is_current = |id: &u64| is_within_lag(&metrics, *id, CURRENT_LAG_MAX);
            voters.iter().copied().filter(is_current).collect()
        };
        let has_majority = |voters: &BTreeSet<u64>| current_of(voters).len() > voters.len() / 2;
        let is_blocked = sets.len() > 1 && !sets.iter().all(has_majority);
        let (voters, current) = match sets.first().filter(|_| leads && !is_blocked) {
            Some(old) => (old.clone(), Some(current_of(old))),
            None => (sets.iter().flatten().copied().collect(), None),
        };
        ShardHealth {
            shard: self.number(),
            term: metrics.current_term,
            applied: metrics.last_applied.map_or(0, |applied| applied.index),
            current,
            voters: voters.into_iter().collect(),
        }
    }

    /// Whether the rows may show any state in the shard's history: this node has not yet applied
    /// its own admission to the group, or its readmission after a loss. Restarts do not change this.
    pub fn is_replaying(&self) -> bool {
        let raft_state = self.shard.raft_state();
        let is_admitted = raft_state
            .membership
            .nodes()
            .any(|(id, _)| *id == self.node);
        !is_admitted || self.loss_reason().is_some()
    }

    /// Whether a leader has reported committed entries that this node has not received.
    pub fn lacks_committed_entries(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.local_committed < metrics.cluster_committed
    }

    /// Returns each member's replication progress; `None` unless this node is the leader.
    pub fn log_progress(&self) -> Option<LogProgress> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let stored = metrics.replication.as_ref()?.iter();
        let stored = stored.map(|(id, last)| (*id, last.map_or(0, |last| last.index)));
        Some(LogProgress {
            shard: self.number(),
            applied: metrics.last_applied.map_or(0, |applied| applied.index),
            stored: stored.collect(),
        })
    }
}
