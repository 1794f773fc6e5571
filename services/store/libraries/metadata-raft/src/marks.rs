//! Marks: a node's progress in each shard, in a form that can be compared. A node's promises never
//! go beyond what was on its disk when it made them.
//!
//! A mark increases with every durable vote and every durable entry, across restarts, leader
//! changes and truncated logs. Peers learn this node's marks from its reports; leaders also learn
//! them from its acknowledgements. If a node's disk is behind such a mark, the disk was rolled
//! back. `disk_rollback` in the metadata service detects this.

use super::types::{LogId, Vote};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The mark of one shard. Comparing two marks field by field gives their order in time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// How many times the node has rejoined the shard after it had lost promises.
    pub rejoins: u32,
    /// The term and ID of the last leader or candidate that the node accepted. It rejects earlier
    /// ones.
    leader: (u64, u64),
    /// The length of the log if its last entry is from that leader, otherwise 0. Such a log is not
    /// truncated until the leader changes.
    entries: u64,
}

impl Mark {
    pub(crate) fn new(rejoins: u32, vote: Option<&Vote>, last: Option<&LogId>) -> Self {
        // In term 0 a single node bootstraps the group, so there is no promise to another node.
        let vote = vote.filter(|vote| vote.leader_id.term > 0);
        let leader = vote.map(|vote| (vote.leader_id.term, vote.leader_id.node_id));
        let is_from_leader =
            |last: &&LogId| Some((last.leader_id.term, last.leader_id.node_id)) == leader;
        let last = last.filter(is_from_leader);
        Self {
            rejoins,
            leader: leader.unwrap_or_default(),
            entries: last.map_or(0, |last| last.index.saturating_add(1)),
        }
    }
}

/// The marks of a node by shard number.
pub type Marks = BTreeMap<u16, Mark>;

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::vote::RaftLeaderId;

    fn mark(rejoins: u32, vote: (u64, u64), last: (u64, u64)) -> Mark {
        let leader = openraft::alias::LeaderIdOf::<super::super::types::Types>::new(last.0, 7);
        let last = LogId {
            leader_id: leader.to_committed(),
            index: last.1,
        };
        Mark::new(rejoins, Some(&Vote::new(vote.0, vote.1)), Some(&last))
    }

    #[test]
    fn mark_increases_with_every_promise() {
        let in_order = [
            Mark::default(),
            mark(0, (1, 7), (1, 4)),
            mark(0, (1, 7), (1, 5)),
            // A new candidate, whose entries then overwrite older ones.
            mark(0, (2, 7), (1, 5)),
            mark(0, (2, 7), (2, 3)),
            // A rejoin, under a leader whose term is lower than the node's earlier vote.
            mark(1, (1, 7), (1, 0)),
        ];
        assert!(
            in_order.is_sorted_by(|one, next| one < next),
            "{in_order:#?}"
        );
        // Entries of earlier leaders may still be removed.
        assert_eq!(mark(0, (2, 7), (1, 5)), mark(0, (2, 7), (1, 4)));
        assert_eq!(mark(0, (0, 7), (0, 0)), Mark::default());
    }
}
