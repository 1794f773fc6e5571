//! The mapping of blocks to storage nodes.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The number of partitions. The first byte of a block's name selects its partition.
pub const PARTITIONS: usize = 256;
/// The maximum number of nodes of a [`Placement`].
pub const PLACED_NODES_MAX: usize = 64;
/// The maximum number of copies of a block.
pub const COPIES_MAX: usize = 5;

/// The placement of blocks on nodes, as metadata sends it to the block-store of its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The placement with the higher version wins.
    pub version: u64,
    /// The number of copies of each block, at most [`COPIES_MAX`].
    pub copies: u8,
    /// The nodes. The numbers in the other fields are indexes into this list. At most
    /// [`PLACED_NODES_MAX`].
    pub nodes: Vec<PlacedNode>,
    /// The index of this node. `None` for a gateway, which stores blocks only until the other nodes
    /// have them.
    pub own: Option<u8>,
    /// The nodes of each of the [`PARTITIONS`].
    pub partitions: Vec<Vec<u8>>,
    /// While blocks move: the future nodes of each partition. Blocks are then written to both sets,
    /// and read from either.
    pub next: Option<Vec<Vec<u8>>>,
}

/// A node of a [`Placement`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedNode {
    /// Its name in the roster.
    pub name: String,
    /// Its zone.
    pub zone: String,
}

impl Placement {
    /// Whether the placement is valid: every partition has nodes, no node occurs twice, and all
    /// limits are respected.
    pub fn is_valid(&self) -> bool {
        let is_known = |node: &u8| usize::from(*node) < self.nodes.len();
        let is_replica_set = |nodes: &Vec<u8>| {
            (1..=COPIES_MAX).contains(&nodes.len())
                && BTreeSet::from_iter(nodes).len() == nodes.len()
                && nodes.iter().all(is_known)
        };
        let mut tables = std::iter::once(&self.partitions).chain(&self.next);
        self.nodes.len() <= PLACED_NODES_MAX
            && self.own.iter().all(is_known)
            && tables.all(|table| table.len() == PARTITIONS && table.iter().all(is_replica_set))
    }
}
