//! The health of a group's members, as shown to the operator. Available even on followers, and
//! during membership changes.

use super::Group;
use super::members::is_within_lag;
use openraft::async_runtime::WatchReceiver;
use protocol::backlog::LogProgress;
use protocol::health::ShardHealth;
use std::collections::BTreeSet;

/// A voter that lags by at most this many entries counts as current. This allows for a busy disk
/// that is a few seconds of writes behind.
const CURRENT_LAG_MAX: u64 = 1_024;

impl Group {
    /// Returns the state of the shard, as this node knows it.
    pub fn health(&self) -> ShardHealth {
        let leads = self.is_leader();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let configurations = members.get_joint_config();
        let voters: BTreeSet<u64> = configurations.last().cloned().unwrap_or_default();
        ShardHealth {
            shard: self.number(),
            term: metrics.current_term,
            applied: metrics.last_applied.map_or(0, |applied| applied.index),
            current: leads.then(|| {
                let current = voters.iter().copied();
                current
                    .filter(|id| is_within_lag(&metrics, *id, CURRENT_LAG_MAX))
                    .collect()
            }),
            voters: voters.into_iter().collect(),
        }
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
