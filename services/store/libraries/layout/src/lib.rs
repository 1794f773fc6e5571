//! Decides which nodes store each block: takes zones and capacities, returns an assignment of
//! partitions.
//!
//! A block's id determines its partition, one of [`PARTITIONS`]; a partition has one node per copy.
//! [`assign`] chooses the nodes by these goals, in this order: the copies are in distinct zones,
//! the cluster has the largest usable capacity, each node is filled in proportion to its capacity,
//! and as few copies as possible move. Pure: no clock, no randomness, no I/O. The same input gives
//! the same assignment on every node.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod assignment;
mod flow;
mod partition_counts;

pub use assignment::{Assignment, Move, Proposal, assign, check};

use protocol::cluster::NodeKey;
use protocol::text::count;

/// The number of partitions. With 256, the load on 64 nodes is balanced to within a few percent,
/// and an assignment takes only a few kilobytes.
pub const PARTITIONS: usize = protocol::placement::PARTITIONS;
/// The allowed numbers of copies.
pub const REPLICATION_FACTORS: [usize; 4] = [1, 2, 3, 5];

/// A node's input to the layout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageNode {
    /// The node's key.
    pub key: NodeKey,
    /// The node's zone.
    pub zone: String,
    /// Capacity in bytes; 0 for a gateway, which stores no blocks.
    pub capacity_bytes: u64,
}

/// Why no assignment is possible.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The number of copies is not one of [`REPLICATION_FACTORS`].
    #[error("the number of copies must be 1, 2, 3 or 5, not {0}")]
    Replication(usize),
    /// Each copy needs a node of its own.
    #[error(
        "too few nodes with a capacity ({found}) for {}; add nodes, or choose fewer copies",
        count(needed, "copy")
    )]
    TooFewNodes {
        /// The number of copies.
        needed: usize,
        /// The number of nodes with a capacity.
        found: usize,
    },
    /// The total capacity is less than one byte per copy of each partition.
    #[error("the nodes have no usable capacity; increase their capacities")]
    TooSmall,
    /// A node is listed twice.
    #[error("node {0} is listed twice")]
    DuplicateNode(NodeKey),
}
