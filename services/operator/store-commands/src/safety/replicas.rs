//! Assesses the replicas of shards that are catching up.

use super::{Assessor, Kind, Level};
use console::report::{duration, size};
use protocol::backlog::ReplicaProgress;
use protocol::message;

/// A replica that is missing at most this many entries only waits for writes in progress.
const NORMAL_LAG_MAX: u64 = 256;

/// How far one node is behind, summed over the shards in which it is catching up.
pub(crate) struct MetadataLag {
    pub(crate) changes: u64,
    /// Set while it receives a snapshot.
    pub(crate) received_bytes: Option<u64>,
    /// Known if it is known for each shard.
    pub(crate) seconds_left: Option<u64>,
}

impl MetadataLag {
    /// `None` if the node is up to date, or has not reported.
    pub(crate) fn of(replicas: &[ReplicaProgress], node: u64) -> Option<Self> {
        let own = replicas.iter().filter(|one| one.node == node);
        let mut behind =
            own.filter(|one| one.behind > NORMAL_LAG_MAX || one.received_bytes.is_some());
        Some(Self {
            changes: behind
                .clone()
                .map(|one| one.behind)
                .reduce(u64::saturating_add)?,
            received_bytes: behind
                .clone()
                .filter_map(|one| one.received_bytes)
                .reduce(u64::saturating_add),
            seconds_left: behind.try_fold(0, |longest, one| Some(one.seconds_left?.max(longest))),
        })
    }
}

impl Assessor<'_> {
    /// Reports the progress of each node that is catching up.
    pub(super) fn replicas_behind(&mut self) {
        for node in &self.health.nodes {
            let Some(lag) = MetadataLag::of(self.replicas, node.number) else {
                continue;
            };
            let (name, changes) = (self.health.name_of(&node.key), lag.changes);
            let mut message = message!(
                "metadata-behind",
                "{name} has yet to apply {changes} changes of metadata.",
                name,
                changes
            );
            if let Some(bytes) = lag.received_bytes {
                message += message!(
                    "metadata-received",
                    " It has received {size} so far.",
                    size = size(bytes)
                );
            }
            if let Some(seconds) = lag.seconds_left {
                let left = duration(seconds.saturating_mul(1_000));
                message += message!("metadata-time-left", " The rest takes about {left}.", left);
            }
            self.add(
                Kind::new("metadata-behind").with("node", &name),
                Level::Note,
                message,
                "",
            );
        }
    }

    /// Whether the voters that respond are enough for the shard, once they have caught up.
    pub(super) fn has_majority_online(&self, shard: u16) -> bool {
        let replicas = self.replicas.iter().filter(|one| one.shard == shard);
        let can_vote = |voter: &&u64| {
            let node = self.health.numbered(**voter);
            node.is_some_and(|node| node.silent.is_none())
                && !replicas
                    .clone()
                    .any(|one| one.node == **voter && one.has_lost_state)
        };
        let has_majority = |set: &Vec<u64>| set.iter().filter(can_vote).count() > set.len() / 2;
        let newest = replicas
            .clone()
            .max_by_key(|one| (one.applied, one.voters.len()));
        newest.is_some_and(|one| !one.voters.is_empty() && one.voters.iter().all(has_majority))
    }
}
