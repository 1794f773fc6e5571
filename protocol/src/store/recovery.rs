//! Disaster recovery: the messages by which the surviving nodes continue without a majority, and
//! the plan that the operator confirms. Since [`crate::release::V0_3`].

use crate::cluster::{NodeKey, Roster};
use serde::{Deserialize, Serialize};

/// One step of a recovery, from the node that coordinates it to a survivor. Each step is harmless
/// to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// Asks for the survivor's state → [`StepResult::Survey`]. A read.
    Survey {
        /// The nodes that the survivor tries to reach.
        lost: Vec<NodeKey>,
    },
    /// The survivor rejects these nodes from now on → [`StepResult::Done`] when that is on disk.
    Exclude {
        /// The nodes.
        lost: Vec<NodeKey>,
    },
    /// The survivor's replica stops following leaders older than `ballot` → [`StepResult::Fenced`].
    /// Refused if it has accepted a later ballot or leader.
    Fence {
        /// The shard.
        shard: u16,
        /// The ballot of this recovery attempt.
        ballot: Ballot,
    },
    /// The survivor becomes the only voter of a shard → [`StepResult::Done`]. Refused unless
    /// `ballot` is the latest that its replica has accepted.
    Promote {
        /// The shard.
        shard: u16,
        /// The ballot with which all survivors were fenced.
        ballot: Ballot,
        /// The other survivors that have a replica.
        learners: Vec<NodeKey>,
    },
    /// To the leader of shard 0: revokes the nodes, removes them from the layout, and makes the
    /// buckets of all shards match the registry → [`StepResult::Done`].
    Finish {
        /// The nodes.
        lost: Vec<NodeKey>,
    },
}

/// The result of a [`RecoveryStep`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepResult {
    /// The step is complete.
    Done,
    /// The response to [`RecoveryStep::Survey`].
    Survey(Survey),
    /// The response to [`RecoveryStep::Fence`]: the replica after the fence.
    Fenced(Replica),
}

/// The state of one survivor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// The roster that its membership service has stored.
    pub roster: Roster,
    /// The nodes declared lost that still respond to it.
    pub responding: Vec<NodeKey>,
    /// Its replicas, in the order of the shards.
    pub replicas: Vec<Replica>,
}

/// One attempt to recover a shard. Raft treats it as a leader with this term and number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than the terms of all survivors.
    pub term: u64,
    /// A random number, which orders simultaneous attempts.
    pub number: u64,
}

/// The id of a log entry. Raft elections compare the candidates' last entries in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The term and the node number of the leader that created the entry.
    pub leader: (u64, u64),
    /// The index in the log.
    pub index: u64,
}

/// One node's replica of a shard. The default value describes a node without one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The term of the node's vote.
    pub term: u64,
    /// The last entry that the node knows to be committed.
    pub committed: Option<Position>,
    /// For each leader with entries after `committed`, the last of them, in the order of the log.
    pub uncommitted: Vec<Position>,
    /// The voters' node numbers, according to this log: two sets during joint consensus.
    pub voters: Vec<Vec<u64>>,
    /// Whether the node may stand for election, according to this log.
    pub is_voter: bool,
    /// Whether the node has lost votes or entries that it had acknowledged.
    pub has_forgotten: bool,
    /// The time of the last command in milliseconds since 1970, if the log still has it.
    pub changed_ms: Option<u64>,
}

impl Replica {
    /// The last entry; `None` if the node has no replica.
    pub fn last(&self) -> Option<Position> {
        self.uncommitted.last().copied().or(self.committed)
    }

    /// Whether the replica contains an entry that is committed on any node.
    pub fn contains(&self, entry: Position) -> bool {
        let covers = |last: &Position| last.leader == entry.leader && last.index >= entry.index;
        self.committed >= Some(entry) || self.uncommitted.iter().any(covers)
    }
}

/// The maximum number of bucket names in one [`ShardPlan`].
pub const BUCKET_NAMES_MAX: usize = 20;

/// The effects of a recovery, for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryPlan {
    /// The names of the nodes that continue.
    pub survivors: Vec<String>,
    /// The plan for each shard, in shard order.
    pub shards: Vec<ShardPlan>,
    /// The number of partitions with no surviving replica.
    pub partitions_lost: u16,
    /// The number of copies of each block before the recovery.
    pub copies_before: u8,
    /// The number of copies afterwards.
    pub copies_after: u8,
}

/// The effects of a recovery on one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPlan {
    /// The data from which the shard continues.
    pub source: ShardSource,
    /// The number of its buckets.
    pub bucket_count: u64,
    /// The names of the first [`BUCKET_NAMES_MAX`] of them.
    pub buckets: Vec<String>,
}

/// The data from which a shard continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardSource {
    /// The survivors can elect a leader, so the shard loses nothing.
    Quorum,
    /// The most advanced replica of the survivors.
    Replica {
        /// The name of its node.
        node: String,
        /// See [`Replica::changed_ms`].
        changed_ms: Option<u64>,
        /// The node no longer received the shard's changes, or its disk was rolled back.
        is_outdated: bool,
    },
    /// No survivor has a replica, so the shard starts empty.
    Empty,
}
