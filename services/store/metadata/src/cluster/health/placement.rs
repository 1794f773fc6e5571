//! Which nodes hold each partition: from this node's own layout, or from another node's report.

use super::backlog::{Report, Reports};
use metadata_state::{Arrangement, Layout};
use protocol::backlog::Move;
use protocol::cluster::{NodeKey, Roster};
use protocol::health::{BlockPlacement, Holder};
use protocol::placement::PARTITIONS;
use std::collections::BTreeSet;

/// The placement of blocks that the nodes are compared by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicaMap {
    /// The current and the target nodes of each partition together.
    pub(crate) placed: BlockPlacement,
    /// `None` without a move, and if the placement is from a node of a release before 0.3.
    pub(super) moving: Option<Move>,
}

impl ReplicaMap {
    pub(crate) fn of(layout: &Layout) -> Self {
        let holders = holders(layout);
        let current = replica_sets(&layout.present, &holders);
        let target = replica_sets(layout.newest(), &holders);
        let union = |(current, target): (&Vec<u8>, &Vec<u8>)| {
            Vec::from_iter(BTreeSet::from_iter(current.iter().chain(target).copied()))
        };
        let placed = BlockPlacement {
            copies: layout.newest().copies,
            partitions: current.iter().zip(&target).map(union).collect(),
            holders,
            moving_since_ms: layout.moving.as_ref().map(|moving| moving.begun_ms),
            staged: layout.has_staged(),
        };
        let moving = layout.moving.is_some().then_some(Move { current, target });
        Self { placed, moving }
    }

    /// For a node without a current replica of the registry, such as a gateway. Takes the layout
    /// of the node that has applied the most entries.
    pub(super) fn reported(roster: Option<&Roster>, reports: &Reports) -> Option<Self> {
        // A layout that is newer than the roster can have nodes that were not asked.
        let is_known = |node: &Holder| roster.is_some_and(|one| one.entry(&node.key).is_some());
        let applied = |report: &Report| report.health.shards.first().map(|one| one.applied);
        let (placed, report) = reports
            .values()
            .filter_map(|report| Some((report.health.layout.as_ref()?, report)))
            .filter(|(placed, _)| placed.holders.iter().all(is_known))
            .max_by_key(|(_, report)| (report.backlog.is_some(), applied(report)))?;
        Some(Self {
            placed: placed.clone(),
            moving: report
                .backlog
                .as_ref()
                .and_then(|backlog| backlog.moving.clone()),
        })
    }

    /// The nodes of each partition, without those that are only the target of a move.
    pub(super) fn current_replicas(&self) -> Option<&[Vec<u8>]> {
        Some(&self.moving.as_ref()?.current)
    }

    /// Whether some partition has only one replica, without the targets of a move.
    pub(super) fn has_single_copies(&self) -> bool {
        let current = self.current_replicas().unwrap_or(&self.placed.partitions);
        current.iter().any(|nodes| nodes.len() == 1)
    }

    /// The distinct replica sets. A block write needs a majority of its set.
    pub(super) fn quorums(&self) -> Vec<Vec<NodeKey>> {
        let sets = match &self.moving {
            Some(Move { current, target }) => vec![current, target],
            None => vec![&self.placed.partitions],
        };
        let key = |index: &u8| Some(self.placed.holders.get(usize::from(*index))?.key);
        let keys = |nodes: &Vec<u8>| BTreeSet::from_iter(nodes.iter().filter_map(key));
        let distinct = BTreeSet::from_iter(sets.into_iter().flatten().map(keys));
        distinct.into_iter().map(Vec::from_iter).collect()
    }
}

/// The nodes of the current and of the new layout, each in its newest zone.
fn holders(layout: &Layout) -> Vec<Holder> {
    let mut holders: Vec<Holder> = Vec::new();
    for role in layout.arrangements().flat_map(|one| &one.roles) {
        if !holders.iter().any(|holder| holder.key == role.key) {
            let newer = layout.newest().roles.iter().find(|one| one.key == role.key);
            holders.push(Holder {
                key: role.key,
                zone: newer.map_or(&role.zone, |newer| &newer.zone).clone(),
                stays: newer.is_some_and(|role| role.capacity_bytes > 0),
            });
        }
    }
    holders
}

/// The nodes of each partition, as indexes into `holders`.
fn replica_sets(arrangement: &Arrangement, holders: &[Holder]) -> Vec<Vec<u8>> {
    let index_of = |index: &u8| {
        let role = arrangement.roles.get(usize::from(*index))?;
        let index = holders.iter().position(|holder| holder.key == role.key)?;
        u8::try_from(index).ok()
    };
    let nodes = |partition| arrangement.partitions.get(partition).into_iter().flatten();
    (0..PARTITIONS)
        .map(|partition| nodes(partition).filter_map(index_of).collect())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use metadata_state::Moving;
    use protocol::backlog::NodeBacklog;
    use protocol::cluster::{ClusterId, GossipKey, NodeEntry, NodeStatus};
    use protocol::health::NodeHealth;
    use protocol::metadata::Role;

    fn key(number: u8) -> NodeKey {
        NodeKey([number; 32])
    }

    /// All partitions move from the nodes 1 and 2 to the nodes 3 and 1.
    fn moving() -> ReplicaMap {
        let role = |number: u8, zone: &str| Role {
            key: key(number),
            zone: zone.into(),
            capacity_bytes: 1,
        };
        let arrangement = |roles: Vec<Role>| Arrangement {
            copies: 2,
            partitions: vec![vec![0, 1]; PARTITIONS],
            roles,
        };
        ReplicaMap::of(&Layout {
            version: 1,
            placed: 1,
            present: arrangement(vec![role(1, "a"), role(2, "b")]),
            moving: Some(Moving {
                to: arrangement(vec![role(3, "c"), role(1, "moved")]),
                settled: Vec::new(),
                begun_ms: 7,
            }),
            staged_roles: Vec::new(),
            staged_copies: Some(3),
        })
    }

    #[test]
    fn moving_partition_has_its_old_and_new_nodes() {
        let placement = moving();
        let placed = &placement.placed;
        let holders = placed.holders.iter();
        let holders = holders.map(|holder| (holder.key, holder.zone.as_str(), holder.stays));
        let expected = [
            (key(1), "moved", true),
            (key(2), "b", false),
            (key(3), "c", true),
        ];
        assert_eq!(Vec::from_iter(holders), expected);
        assert_eq!(placed.partitions, vec![vec![0, 1, 2]; PARTITIONS]);
        assert_eq!((placed.moving_since_ms, placed.staged), (Some(7), true));
        let current = vec![vec![0, 1]; PARTITIONS];
        assert_eq!(placement.current_replicas(), Some(current.as_slice()));
        assert_eq!(placement.quorums(), [[key(1), key(2)], [key(1), key(3)]]);
    }

    #[test]
    fn gateway_learns_the_move_from_an_upgraded_node() {
        let placement = moving();
        let report = |backlog| Report {
            health: NodeHealth {
                blocks: Err(String::new()),
                shards: Vec::new(),
                sealing: None,
                older_disk: false,
                layout: Some(placement.placed.clone()),
            },
            backlog,
        };
        let backlog = NodeBacklog {
            moving: placement.moving.clone(),
            ..NodeBacklog::default()
        };
        let reports = Reports::from([(key(1), report(None)), (key(2), report(Some(backlog)))]);
        let entry = |number: u8| NodeEntry {
            key: key(number),
            gossip_key: GossipKey([number; 32]),
            name: String::new(),
            zone: String::new(),
            capacity_bytes: 1,
            mesh: String::new(),
            gossip: String::new(),
            standing: NodeStatus::Member,
        };
        let reported = |members: u8| {
            let roster = Roster {
                cluster: ClusterId([1; 16]),
                version: 1,
                nodes: (1..=members).map(entry).collect(),
            };
            ReplicaMap::reported(Some(&roster), &reports)
        };
        assert_eq!(reported(3).as_ref(), Some(&placement));
        assert_eq!(reported(2), None);
    }
}
