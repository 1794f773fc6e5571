//! The health of the cluster: each node's own report, and the summary aggregated from all reports.
//!
//! These types contain only observations. Conclusions, such as data at risk or a remedy, are up to
//! the reader.

use crate::backlog::Backlog;
use crate::block::Usage;
use crate::cluster::{NodeEntry, NodeKey, Roster};
use crate::damage::Damage;
use crate::inventory::{Inventory, Received};
use crate::message::Message;
use serde::{Deserialize, Serialize};

/// The component that encrypts connections between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sealing {
    /// The kernel (kTLS).
    Kernel,
    /// The relay or the service itself, because this kernel does not support TLS.
    Relay,
}

/// A node's own health report, produced by its metadata service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealth {
    /// The state of its block-store, or the reason why it is unknown.
    pub blocks: Result<(Usage, Inventory), String>,
    /// Its role in each shard.
    pub shards: Vec<ShardHealth>,
    /// `None` if the node has not connected to another node yet.
    pub sealing: Option<Sealing>,
    /// The node's disk was restored from an earlier copy ([`crate::block::ROLLBACK_MESSAGE`]) and
    /// has not recovered yet: other nodes know of Raft state that it had acknowledged and that is
    /// missing from its disk.
    pub older_disk: bool,
    /// The placement of blocks, for a caller that has no metadata replica. Only if the call
    /// requested it.
    pub layout: Option<BlockPlacement>,
}

/// The state of one node's replica of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardHealth {
    /// The shard.
    pub shard: u16,
    /// Raft's term. If several nodes claim to lead, the highest term wins.
    pub term: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The numbers of the voters. During a change, a leader that has both majorities reports the old
    /// ones, and any other node the old and the new ones. Release 0.2 reports the new ones.
    pub voters: Vec<u64>,
    /// The voters that have responded recently and whose log is up to date. Only the leader reports
    /// them.
    pub current: Option<Vec<u64>>,
}

/// The placement of blocks on nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockPlacement {
    /// The replication factor. During a rebalance, the target value.
    pub copies: u8,
    /// All nodes that store blocks now or after the current move.
    pub holders: Vec<Holder>,
    /// The nodes of each partition, as indexes into `holders`. While blocks move, the current and
    /// the new ones.
    pub partitions: Vec<Vec<u8>>,
    /// The start of the current move, in milliseconds since 1970.
    pub moving_since_ms: Option<u64>,
    /// Whether the layout has staged changes.
    pub staged: bool,
}

impl BlockPlacement {
    /// The number of partitions of the holder with this index.
    pub fn partitions_of(&self, index: usize) -> usize {
        let has_holder = |nodes: &&Vec<u8>| nodes.iter().any(|node| usize::from(*node) == index);
        self.partitions.iter().filter(has_holder).count()
    }
}

/// A node that stores blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The node.
    pub key: NodeKey,
    /// Its zone in the layout.
    pub zone: String,
    /// Whether it still stores blocks after the current move. True if no move is in progress.
    pub stays: bool,
}

/// Everything that one node knows about the safety of the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Safety {
    /// The state of the nodes, partitions and shards.
    pub health: Health,
    /// The copies that have not been made yet.
    pub backlog: Backlog,
    /// The objects that at least one reachable node cannot read.
    pub damage: Damage,
    /// Each [`NodeReport::silent`], with its codes.
    pub offline_reasons: Vec<(NodeKey, Message)>,
    /// The nodes that have no space beyond the [volumes' reserve](crate::volumes::reserve_bytes).
    /// Empty if the cluster has no volume.
    pub in_volume_reserve: Vec<NodeKey>,
}

impl From<Health> for Safety {
    /// A cluster without backlog and damage.
    fn from(health: Health) -> Self {
        Self {
            health,
            backlog: Backlog::default(),
            damage: Damage::default(),
            offline_reasons: Vec::new(),
            in_volume_reserve: Vec::new(),
        }
    }
}

/// One node's view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The roster; `None` if this node is not in a cluster yet.
    pub roster: Option<Roster>,
    /// The placement and the state of blocks. `None` if there is only one node, or if no reachable
    /// node knows the placement.
    pub layout: Option<Layout>,
    /// All members, and former members that store blocks or vote.
    pub nodes: Vec<NodeReport>,
    /// The shards, ordered by number.
    pub shards: Vec<ShardReport>,
    /// See [`Damage::blocks`].
    pub unreadable: u64,
    /// Why the reporting node does not vote in some shards, and the remedy: messages for the
    /// operator.
    pub trouble: Option<String>,
}

impl Health {
    /// The node with this key.
    pub fn node(&self, key: &NodeKey) -> Option<&NodeReport> {
        self.nodes.iter().find(|node| node.key == *key)
    }

    /// The node with this number.
    pub fn numbered(&self, number: u64) -> Option<&NodeReport> {
        self.nodes.iter().find(|node| node.number == number)
    }

    /// A node's entry in the roster.
    pub fn entry(&self, key: &NodeKey) -> Option<&NodeEntry> {
        self.roster.as_ref()?.entry(key)
    }

    /// The name of a node, or its key if it is not in the roster.
    pub fn name_of(&self, key: &NodeKey) -> String {
        let entry = self.entry(key);
        entry.map_or_else(|| key.to_string(), |entry| entry.name.clone())
    }
}

/// The intended placement of blocks, and the blocks that the nodes actually have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The placement.
    pub placed: BlockPlacement,
    /// For each partition, its reachable replicas that are complete: they have every block that any
    /// reachable node has, ignoring writes in progress and the [`Backlog`]. Indexes into `holders`.
    pub complete: Vec<Vec<u8>>,
    /// For each partition, the other reachable nodes whose state is still undecided. They have
    /// differed from the others only briefly, so copies or deletions may still be in progress.
    pub undecided: Vec<Vec<u8>>,
    /// The reason why the staged changes cannot be applied, if any.
    pub impossible: Option<String>,
}

/// One node's view of another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node.
    pub key: NodeKey,
    /// Its number in every shard's Raft group.
    pub number: u64,
    /// Its last report, without tallies and shards.
    pub said: Option<LastReport>,
    /// The reason why it is currently unreachable; `None` if it is reachable.
    pub silent: Option<String>,
    /// The number of blocks that it should store but is missing, although other reachable nodes
    /// have them.
    /// `None` if they cannot be compared.
    pub lacking_blocks: Option<u64>,
    /// The approximate size of these blocks in bytes. `None` if no block has been copied yet, so
    /// there is no basis for an estimate.
    pub lacking_bytes: Option<u64>,
}

/// The last report of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastReport {
    /// Its age in milliseconds. 0 for a report that has just arrived.
    pub ago_ms: u64,
    /// The usage of its block-store, or the reason why it is unknown.
    pub usage: Result<Usage, String>,
    /// The copies that it has received.
    pub received: Received,
    /// See [`Inventory::scrubbed_ms`].
    pub scrubbed_ms: u64,
    /// See [`NodeHealth::sealing`].
    pub sealing: Option<Sealing>,
    /// See [`NodeHealth::older_disk`].
    pub older_disk: bool,
}

/// The state of a shard, as far as this node can determine it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardReport {
    /// The shard.
    pub shard: u16,
    /// The number of the leader, if it is reachable.
    pub leader: Option<u64>,
    /// The numbers of its voters.
    pub voters: Vec<u64>,
    /// The reachable voters whose log is up to date.
    pub current: Vec<u64>,
    /// The target number of voters.
    pub wanted: u8,
}

impl ShardReport {
    /// Whether a majority of the voters remains after the loss of the nodes for which `is_gone` is
    /// true.
    pub fn keeps_majority_without(&self, is_gone: impl Fn(u64) -> bool) -> bool {
        let left = self.current.iter().filter(|number| !is_gone(**number));
        left.count() > self.voters.len() / 2
    }
}

/// The form of [`Reply::Health`](crate::metadata::Reply::Health) in the first release. It must
/// never change, because nodes of different releases exchange it.
pub mod first {
    use super::{BlockPlacement, NodeReport, Roster, ShardReport};
    use serde::{Deserialize, Serialize};

    /// The first form of [`super::Health`].
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    pub struct Health {
        /// As in [`super::Health`].
        pub roster: Option<Roster>,
        /// As in [`super::Health`].
        pub layout: Option<Layout>,
        /// As in [`super::Health`].
        pub nodes: Vec<NodeReport>,
        /// As in [`super::Health`].
        pub shards: Vec<ShardReport>,
    }

    /// The first form of [`super::Layout`].
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    pub struct Layout {
        /// As in [`super::Layout`].
        pub placed: BlockPlacement,
        /// As in [`super::Layout`].
        pub complete: Vec<Vec<u8>>,
    }
}

/// The form of [`Reply::Safety`](crate::metadata::Reply::Safety) in release 0.3.
pub mod v0_3 {
    use super::{Backlog, Damage, Health};
    use serde::{Deserialize, Serialize};

    /// The first form of [`super::Safety`].
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    pub struct Safety {
        health: Health,
        backlog: Backlog,
        damage: Damage,
    }
}
