//! Counts the complete copies of every partition on reachable nodes, and finds the zones whose loss
//! would destroy the last one.

use protocol::cluster::NodeKey;
use protocol::health::{Holder, Layout, NodeReport};
use std::collections::{BTreeMap, BTreeSet};

/// The number of partitions in each state, and the nodes concerned.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// Partitions without a copy on a reachable node.
    pub(super) unreachable: usize,
    /// The offline nodes that hold the `unreachable` partitions.
    pub(super) offline: BTreeSet<NodeKey>,
    /// Reachable nodes that are still counting their blocks.
    pub(super) counting: BTreeSet<NodeKey>,
    /// Reachable nodes whose blocks are still being compared with those of others.
    pub(super) comparing: BTreeSet<NodeKey>,
    /// Partitions that may or may not survive the next loss; counting and comparing must finish
    /// first.
    pub(super) undecided: usize,
    /// Whether offline nodes may have the only copy of some blocks, because no reachable node is
    /// known to be complete.
    pub(super) may_need_offline_nodes: bool,
    /// Partitions that are complete on one reachable node only.
    pub(super) single: usize,
    /// The nodes that hold the only copy of a `single` partition.
    pub(super) sole_holders: BTreeSet<NodeKey>,
    /// Partitions that are complete on no reachable node, because each node lacks blocks that
    /// another node has.
    pub(super) incomplete_everywhere: usize,
    /// The nodes that hold parts of the `incomplete_everywhere` partitions.
    pub(super) differing: BTreeSet<NodeKey>,
    /// Zones whose loss would destroy the last complete copy, each with the number of partitions
    /// affected.
    pub(super) critical_zones: BTreeMap<String, usize>,
    /// Zones that hold every replica of a partition, which only a layout change can fix, each with
    /// the number of such partitions.
    pub(super) only_zone: BTreeMap<String, usize>,
}

/// One partition's replicas, grouped by state.
#[derive(Default)]
struct Holders<'a> {
    all: Vec<&'a Holder>,
    complete: Vec<&'a Holder>,
    /// Still being compared or counted, so their copies may be complete.
    comparing: Vec<&'a Holder>,
    counting: Vec<&'a Holder>,
    /// Reachable, with incomplete copies.
    incomplete: Vec<&'a Holder>,
    offline: Vec<&'a Holder>,
}

impl Copies {
    /// Counts the copies in `layout`. `report` looks up the report of a node.
    pub(super) fn of<'a>(
        layout: &Layout,
        report: impl Fn(&NodeKey) -> Option<&'a NodeReport>,
    ) -> Self {
        let mut copies = Self::default();
        let holder = |index: &u8| layout.placed.holders.get(usize::from(*index));
        for (partition, holder_indexes) in layout.placed.partitions.iter().enumerate() {
            let has = |lists: &[Vec<u8>], index: &u8| {
                let nodes = lists.get(partition);
                nodes.is_some_and(|nodes| nodes.contains(index))
            };
            let mut holders = Holders::default();
            for index in holder_indexes {
                let Some(holder) = holder(index) else {
                    continue;
                };
                holders.all.push(holder);
                let kind = match report(&holder.key).filter(|node| node.silent.is_none()) {
                    Some(node) if node.lacking_blocks.is_some() => {
                        if has(&layout.complete, index) {
                            &mut holders.complete
                        } else if has(&layout.undecided, index) {
                            &mut holders.comparing
                        } else {
                            &mut holders.incomplete
                        }
                    }
                    Some(NodeReport {
                        said: Some(blocks), ..
                    }) if blocks.usage.is_ok() => &mut holders.counting,
                    _ => &mut holders.offline,
                };
                kind.push(holder);
            }
            copies.count(&holders);
        }
        copies
    }

    fn count(&mut self, holders: &Holders<'_>) {
        let keys = |holders: &[&Holder]| -> Vec<NodeKey> {
            holders.iter().map(|holder| holder.key).collect()
        };
        self.counting.extend(keys(&holders.counting));
        self.comparing.extend(keys(&holders.comparing));
        self.may_need_offline_nodes |= holders.complete.is_empty() && !holders.offline.is_empty();
        if zones(&holders.complete).len() > 1 {
            return;
        }
        let possible = [&holders.complete[..], &holders.comparing, &holders.counting].concat();
        if zones(&possible).len() > 1 {
            self.undecided += 1;
            return;
        }
        let is_uneven = possible.is_empty();
        let candidates = if is_uneven {
            &holders.incomplete
        } else {
            &possible
        };
        match (candidates.len(), is_uneven) {
            (0, _) => {
                self.unreachable += 1;
                self.offline.extend(keys(&holders.offline));
                return;
            }
            (2.., true) => {
                self.incomplete_everywhere += 1;
                self.differing.extend(keys(candidates));
            }
            (1, _) => {
                self.single += 1;
                self.sole_holders.extend(keys(candidates));
            }
            _ => {}
        }
        for zone in zones(candidates) {
            *self.critical_zones.entry(zone.to_owned()).or_default() += 1;
            if holders.all.iter().all(|holder| holder.zone == zone) {
                *self.only_zone.entry(zone.to_owned()).or_default() += 1;
            }
        }
    }
}

fn zones<'a>(holders: &[&'a Holder]) -> BTreeSet<&'a str> {
    holders.iter().map(|holder| holder.zone.as_str()).collect()
}
