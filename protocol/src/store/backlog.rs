//! The replication backlog: acknowledged data that some of its replicas do not have yet.
//!
//! A write is acknowledged when a majority has it. The node that accepted a block is responsible
//! for the remaining copies, and records them as pending on its disk before the acknowledgement.

use crate::cluster::NodeKey;
use serde::{Deserialize, Serialize};

/// The maximum number of entries of [`StoreBacklog::by_holders`].
pub const HOLDER_SETS_MAX: usize = 1_024;

/// The count, size and age of a set of blocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    /// The number of blocks.
    pub blocks: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The age of the oldest one in milliseconds.
    pub age_ms: u64,
    /// Some were written before the last start of their store, so `age_ms` is a lower bound.
    pub predates_start: bool,
}

impl Amount {
    /// Adds other blocks.
    pub fn add(&mut self, other: Self) {
        self.blocks = self.blocks.saturating_add(other.blocks);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.age_ms = self.age_ms.max(other.age_ms);
        self.predates_start |= other.predates_start;
    }
}

/// The pending replications of one block-store. See [`crate::block::BlockCall::Backlog`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreBacklog {
    /// One entry for each node of the store's placement.
    pub by_node: Vec<OwedCopies>,
    /// The blocks with pending replications, grouped by the other nodes that are known to have
    /// them: bit N stands for entry N of `by_node`. It includes blocks whose copies only await
    /// verification, which `by_node` omits.
    pub by_holders: Vec<(u64, Amount)>,
    /// Additional blocks with pending replications, whose holders are unknown.
    pub unchecked_blocks: u64,
    /// Changes with each start of the store, and whenever it finds blocks damaged or missing.
    pub generation: u64,
    /// Whether [`crate::block::Usage`] describes the configured capacity instead of the disk.
    pub is_capped: bool,
}

/// A block-store's pending replications to one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwedCopies {
    /// The name of that node.
    pub node: String,
    /// The blocks that it is missing.
    pub amount: Amount,
    /// The number of missing blocks in each partition. Empty if there are none.
    pub partitions: Vec<u32>,
    /// How long replications have been pending without that node accepting a block, in
    /// milliseconds.
    pub stalled_ms: u64,
}

/// The backlog that one node reports to the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBacklog {
    /// The backlog of its block-store; `None` if the store does not respond.
    pub store: Option<StoreBacklog>,
    /// The progress of the shards that it leads.
    pub shards: Vec<LogProgress>,
    /// The move in [`NodeHealth::layout`](crate::health::NodeHealth::layout) of the same response.
    pub moving: Option<Move>,
}

/// The nodes of each partition during a move, as indexes into
/// [`BlockPlacement::holders`](crate::health::BlockPlacement::holders).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// In the current layout.
    pub current: Vec<Vec<u8>>,
    /// In the new layout.
    pub target: Vec<Vec<u8>>,
}

/// The log replication progress of a shard's members, according to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogProgress {
    /// The shard.
    pub shard: u16,
    /// The index of the last applied entry. No later one was acknowledged.
    pub applied: u64,
    /// Each member's node number, and the index of the last entry on its disk.
    pub stored: Vec<(u64, u64)>,
}

/// How far one replica of a shard is behind its leader, according to its own node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaProgress {
    /// The number of the node.
    pub node: u64,
    /// The shard.
    pub shard: u16,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The number of committed entries after that one. 0 if no leader has been in contact recently.
    pub behind: u64,
    /// While it receives a snapshot: the bytes received so far.
    pub received_bytes: Option<u64>,
    /// The time until it has caught up, at the recent rate.
    pub seconds_left: Option<u64>,
    /// The sets of voters whose majorities the shard needs: several during a change.
    pub voters: Vec<Vec<u64>>,
    /// Whether it has lost votes or log entries, so that it cannot be part of a majority.
    pub has_lost_state: bool,
}

/// The backlog of the cluster, from the reports of all reachable nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The nodes that have responded, and those with pending replications.
    pub nodes: Vec<NodeLag>,
    /// The zones with data that no reachable node in another zone has.
    pub zones: Vec<ZoneLag>,
    /// Reachable nodes that may have such data, but do not report it: nodes of earlier releases,
    /// and nodes that have just started.
    pub unreported: Vec<NodeKey>,
    /// Whether such a node leads a shard whose newest entries may be in one zone only.
    pub is_metadata_unknown: bool,
    /// The distinct sets of nodes from which a block write needs a majority. Empty if the reporting
    /// node does not know them.
    pub quorums: Vec<Vec<NodeKey>>,
}

impl Backlog {
    /// The entry of a node.
    pub fn node(&self, key: &NodeKey) -> Option<&NodeLag> {
        self.nodes.iter().find(|node| node.key == *key)
    }
}

/// How far one node is behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLag {
    /// The node.
    pub key: NodeKey,
    /// The blocks that other nodes have yet to replicate to it.
    pub owed: Amount,
    /// How long it has been behind without accepting a block or a shard's log entry, in
    /// milliseconds.
    pub stalled_ms: u64,
    /// See [`StoreBacklog::is_capped`].
    pub is_capped: bool,
}

/// The data that is in one zone only.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneLag {
    /// The zone.
    pub zone: String,
    /// The blocks.
    pub amount: Amount,
    /// The number of entries in the logs of the shards.
    pub entries: u64,
}
