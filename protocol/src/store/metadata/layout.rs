//! The layout: the storage nodes, the replication factor, and any rebalance in progress. Stored in
//! shard 0.

use crate::cluster::NodeKey;
use serde::{Deserialize, Serialize};

/// The storage role of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The node.
    pub key: NodeKey,
    /// Its zone. The copies of a block are in different zones.
    pub zone: String,
    /// The capacity for blocks in bytes. 0 for a gateway, which stores none.
    pub capacity_bytes: u64,
}

/// A change of the staged layout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutEdit {
    /// Assigns a role to a node.
    Assign(Role),
    /// Removes all blocks from a node.
    Remove(NodeKey),
    /// Sets the number of copies of each block: 1, 2, 3 or 5.
    Copies(u8),
    /// Discards the staged changes.
    Revert,
}

/// The layout, for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutReport {
    /// To apply a layout, the operator names the version that they have reviewed. Compare it only
    /// for equality: during a move it is a fingerprint, not a counter.
    pub version: u64,
    /// The current arrangement of blocks.
    pub present: ArrangementReport,
    /// The move in progress.
    pub moving: Option<MovingReport>,
    /// The staged changes.
    pub staged: Option<StagedReport>,
}

impl LayoutReport {
    /// The arrangement after the current move.
    pub fn newest(&self) -> &ArrangementReport {
        let moving = self.moving.as_ref();
        moving.map_or(&self.present, |moving| &moving.to)
    }
}

/// An arrangement of blocks on nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrangementReport {
    /// The number of copies of each block.
    pub copies: u8,
    /// The maximum number of copies of a block in one zone.
    pub copies_per_zone: u8,
    /// The usable capacity in bytes: each block counts once, whatever its number of copies.
    pub usable_bytes: u64,
    /// The storage nodes, ordered by key.
    pub nodes: Vec<NodeShare>,
}

/// The share of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeShare {
    /// Its role.
    pub role: Role,
    /// The number of its partitions, out of 256.
    pub partitions: u16,
}

/// A move in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovingReport {
    /// The new arrangement.
    pub to: ArrangementReport,
    /// The nodes that have sent all blocks to the nodes of their new placement.
    pub settled: Vec<NodeKey>,
    /// The start of the move, in milliseconds since 1970.
    pub begun_ms: u64,
}

/// A preview of the staged changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedReport {
    /// The number of staged changes.
    pub edits: u16,
    /// The new arrangement, or the reason why it is impossible.
    pub to: Result<ArrangementReport, String>,
    /// For each node, the number of partitions that it would receive.
    pub moves: Vec<(NodeKey, u16)>,
}
