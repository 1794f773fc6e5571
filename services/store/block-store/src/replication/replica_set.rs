//! The nodes that store one partition, and the quorum for its blocks.

use protocol::block::{BlockError, Epoch};
use protocol::placement::Placement;
use protocol::text::count;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The nodes that have a block, each with a store epoch in which the block was present.
pub(crate) type Holders = BTreeMap<u8, Epoch>;

/// The replicas of one partition.
#[derive(Clone)]
pub(crate) struct ReplicaSet {
    placement: Rc<Placement>,
    partition: usize,
}

impl ReplicaSet {
    pub(crate) fn new(placement: Rc<Placement>, partition: u8) -> Self {
        Self {
            placement,
            partition: partition.into(),
        }
    }

    /// The version of the placement.
    pub(crate) fn version(&self) -> u64 {
        self.placement.version
    }

    /// The node lists that count toward a quorum: the current one and, while blocks move, the next
    /// one.
    fn node_lists(&self) -> impl Iterator<Item = &[u8]> {
        let next = self.placement.next.iter();
        std::iter::once(&self.placement.partitions)
            .chain(next)
            .filter_map(|partitions| partitions.get(self.partition).map(Vec::as_slice))
    }

    /// All replicas except this node.
    pub(crate) fn others(&self) -> Vec<u8> {
        let all: BTreeSet<u8> = self.node_lists().flatten().copied().collect();
        all.into_iter()
            .filter(|node| Some(*node) != self.placement.own)
            .collect()
    }

    /// This node's number, if it is a replica.
    pub(crate) fn own_node(&self) -> Option<u8> {
        let own = self.placement.own?;
        self.node_lists()
            .flatten()
            .any(|node| *node == own)
            .then_some(own)
    }

    /// The name of a node.
    pub(crate) fn name(&self, node: u8) -> &str {
        let node = self.placement.nodes.get(usize::from(node));
        node.map_or("", |node| &node.name)
    }

    /// The zone of a node.
    pub(crate) fn zone(&self, node: u8) -> &str {
        let node = self.placement.nodes.get(usize::from(node));
        node.map_or("", |node| &node.zone)
    }

    /// Whether the node is in the same zone as this one.
    pub(crate) fn is_in_own_zone(&self, node: u8) -> bool {
        let own = self.placement.own;
        own.is_some_and(|own| self.zone(own) == self.zone(node))
    }

    /// All other nodes of the cluster, with the replicas first.
    pub(crate) fn all_others(&self) -> Vec<u8> {
        let mut nodes = self.others();
        let all = 0..u8::try_from(self.placement.nodes.len()).unwrap_or(u8::MAX);
        let rest: Vec<u8> = all
            .filter(|node| !nodes.contains(node) && Some(*node) != self.placement.own)
            .collect();
        nodes.extend(rest);
        nodes
    }

    /// Whether a majority has the block. While blocks move, both the current and the next node list
    /// need a majority.
    pub(crate) fn has_quorum(&self, holders: &Holders) -> bool {
        self.is_quorum(|node| holders.contains_key(&node))
    }

    /// Whether a quorum is possible without this node.
    pub(crate) fn others_are_quorum(&self) -> bool {
        self.is_quorum(|node| Some(node) != self.placement.own)
    }

    fn is_quorum(&self, counts: impl Fn(u8) -> bool) -> bool {
        self.node_lists().all(|nodes| {
            let count = nodes.iter().filter(|node| counts(**node)).count();
            count > nodes.len() / 2
        })
    }

    /// Whether blocks are moving to a new layout.
    pub(crate) fn is_moving(&self) -> bool {
        self.placement.next.is_some()
    }

    /// Whether a move may end although the `lagging` nodes lack blocks. None of them may be a new
    /// replica, and the other nodes must be a majority of the next list. False without a move.
    pub(crate) fn may_move_without(&self, lagging: &BTreeSet<String>) -> bool {
        let mut lists = self.node_lists();
        let (Some(current), Some(next)) = (lists.next(), lists.next()) else {
            return false;
        };
        let mut incomplete = next.to_vec();
        incomplete.retain(|node| lagging.contains(self.name(*node)));
        incomplete.iter().all(|node| current.contains(node)) && 2 * incomplete.len() < next.len()
    }

    /// The error for a missing quorum.
    pub(crate) fn too_few_copies(&self, holders: &Holders, failures: Vec<String>) -> BlockError {
        let names: Vec<&str> = holders.keys().map(|node| self.name(*node)).collect();
        let list = match names.is_empty() {
            true => String::new(),
            false => format!(" ({})", names.join(", ")),
        };
        BlockError::TooFewCopies(format!(
            "stored on {} of {}{list}; {}",
            names.len(),
            count(self.others().len() + self.own_node().iter().len(), "node"),
            failures.join("; "),
        ))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use protocol::placement::{PARTITIONS, PlacedNode};

    pub(in crate::replication) fn placement(
        now: &[u8],
        next: Option<&[u8]>,
        own: Option<u8>,
    ) -> Placement {
        let node = |zone: &str| PlacedNode {
            name: format!("n-{zone}"),
            zone: zone.into(),
        };
        Placement {
            version: 1,
            copies: now.len() as u8,
            nodes: ["a", "b", "c", "d", "a"].map(node).into(),
            own,
            partitions: vec![now.to_vec(); PARTITIONS],
            next: next.map(|next| vec![next.to_vec(); PARTITIONS]),
        }
    }

    #[test]
    fn quorum_needs_a_majority_of_old_and_new_replicas() {
        let check = |now: &[u8], next: Option<&[u8]>, holders: &[u8], expected: bool| {
            let replicas = ReplicaSet::new(Rc::new(placement(now, next, Some(0))), 9);
            let epoch = |node: u8| Epoch {
                store: node.into(),
                number: 1,
            };
            let holders = holders.iter().map(|node| (*node, epoch(*node))).collect();
            assert_eq!(
                replicas.has_quorum(&holders),
                expected,
                "{now:?} {next:?} {holders:?}"
            );
        };
        check(&[0], None, &[0], true);
        check(&[0], None, &[1], false);
        check(&[0, 1], None, &[0], false);
        check(&[0, 1], None, &[0, 1], true);
        check(&[0, 1, 2], None, &[0, 2], true);
        check(&[0, 1, 2], None, &[2, 3], false);
        check(&[0, 1, 2], Some(&[1, 2, 3]), &[0, 1], false);
        check(&[0, 1, 2], Some(&[1, 2, 3]), &[1, 2], true);
        check(&[0, 1, 2], Some(&[3]), &[0, 1, 3], true);
    }

    #[test]
    fn replicas_are_asked_before_other_nodes() {
        let replicas = ReplicaSet::new(Rc::new(placement(&[3, 0], Some(&[2, 0]), Some(0))), 0);
        assert_eq!(
            (replicas.own_node(), replicas.others()),
            (Some(0), vec![2, 3])
        );
        assert_eq!(replicas.all_others(), [2, 3, 1, 4]);
        assert!(replicas.is_in_own_zone(4) && !replicas.is_in_own_zone(1));
        let gateway = ReplicaSet::new(Rc::new(placement(&[1], None, None)), 0);
        assert_eq!((gateway.own_node(), gateway.others()), (None, vec![1]));
    }
}
