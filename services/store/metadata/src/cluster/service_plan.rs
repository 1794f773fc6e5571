//! Plans where each placed service runs: the next step from the current to the desired nodes. Pure.
//!
//! A service runs on as many nodes as its manifest requests, in distinct zones if the manifest asks
//! for that and there are enough zones. Only nodes that offer the service, are not being drained
//! and have a valid lease are chosen. A service moves only if it must.
//!
//! A node that may still run a service counts as an instance, even if it is no longer supposed to
//! run it. A replacement gets the service only after that node has stopped it. So there are never
//! more instances than wanted.

use protocol::cluster::NodeKey;
use protocol::schedule::{Offer, PLACED_MAX, ZoneRule};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes of each service.
pub(crate) type Services = BTreeMap<String, BTreeSet<NodeKey>>;

/// The leader's view of a node that can run services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) key: NodeKey,
    pub(crate) zone: String,
    /// Whether it has reported recently. An unresponsive node keeps its services for now, and gets
    /// no new ones.
    pub(crate) alive: bool,
    pub(crate) draining: bool,
    /// Whether it stores no blocks.
    pub(crate) is_gateway: bool,
    pub(crate) offers: Vec<Offer>,
    /// The services that it runs, or may run because of an earlier assignment.
    pub(crate) may_run: BTreeSet<String>,
}

impl Node {
    fn offers(&self, service: &str) -> bool {
        self.offers.iter().any(|offer| offer.service == service)
    }
}

/// Computes the next assignment of services to nodes from the current one, `current`. A node
/// missing from `nodes` is assumed to run nothing.
pub(crate) fn next(current: &Services, nodes: &[Node]) -> Services {
    let targets = targets(nodes);
    let mut load: BTreeMap<NodeKey, usize> = BTreeMap::new();
    for key in current.values().flatten() {
        *load.entry(*key).or_default() += 1;
    }
    let no_nodes = BTreeSet::new();
    let placed = targets.into_values().take(PLACED_MAX).map(|target| {
        let current = current.get(&target.service).unwrap_or(&no_nodes);
        let choice = Choice {
            target: &target,
            nodes,
            load: &load,
        };
        let chosen = choice.next(current);
        for key in current.difference(&chosen) {
            load.entry(*key).and_modify(|load| *load -= 1);
        }
        for key in chosen.difference(current) {
            *load.entry(*key).or_default() += 1;
        }
        (target.service, chosen)
    });
    placed.collect()
}

/// Postpones the new nodes of each service that also loses a node in `next`. Until `next` is
/// committed, the old node can still get a lease, which only a later round of planning sees.
pub(crate) fn postpone_replacements(current: &Services, mut next: Services) -> Services {
    for (service, nodes) in &mut next {
        if let Some(old) = current.get(service).filter(|old| !old.is_subset(nodes)) {
            nodes.retain(|key| old.contains(key));
        }
    }
    next
}

/// Each service's instance count and zone rule, according to the manifests. If nodes have different
/// manifests for a service, the stricter value applies.
fn targets(nodes: &[Node]) -> BTreeMap<&str, Offer> {
    let mut targets: BTreeMap<&str, Offer> = BTreeMap::new();
    for offer in nodes.iter().flat_map(|node| &node.offers) {
        let target = targets.entry(&offer.service);
        let target = target.or_insert_with(|| offer.clone());
        target.count = target.count.min(offer.count);
        if offer.zones == ZoneRule::Distinct {
            target.zones = ZoneRule::Distinct;
        }
    }
    targets
}

/// Chooses the nodes for one service.
struct Choice<'a> {
    target: &'a Offer,
    nodes: &'a [Node],
    /// The number of services on each node.
    load: &'a BTreeMap<NodeKey, usize>,
}

impl<'a> Choice<'a> {
    fn next(&self, current: &BTreeSet<NodeKey>) -> BTreeSet<NodeKey> {
        let count = usize::from(self.target.count);
        let is_eligible = |node: &&Node| !node.draining && node.offers(&self.target.service);
        let eligible: Vec<&Node> = self.nodes.iter().filter(is_eligible).collect();
        let is_current = |node: &&&Node| current.contains(&node.key);
        let mut chosen: Vec<&Node> = eligible.iter().filter(is_current).copied().collect();
        while chosen.len() > count {
            self.remove_worst(&mut chosen);
        }
        let is_free = |node: &&&Node| node.alive && !current.contains(&node.key);
        let mut free: Vec<&Node> = eligible.iter().filter(is_free).copied().collect();
        let is_crowded = chosen.iter().any(|node| self.zone_count(node, &chosen) > 1);
        let is_full = chosen.len() == count;
        if is_full && is_crowded && free.iter().any(|node| self.zone_count(node, &chosen) == 0) {
            // Rebalance only if no instance is missing. The replacement starts after the removed
            // instance stops.
            self.remove_worst(&mut chosen);
        }
        let also_runs = |node: &&Node| {
            let is_chosen = chosen.iter().any(|one| one.key == node.key);
            !is_chosen && node.may_run.contains(&self.target.service)
        };
        let occupied = chosen.len() + self.nodes.iter().filter(also_runs).count();
        for _ in occupied..count {
            let best = free.iter().enumerate();
            let runs = |node: &Node| node.may_run.contains(&self.target.service);
            let best = best.min_by_key(|(_, node)| {
                (
                    self.zone_count(node, &chosen),
                    !runs(node),
                    self.tie_breaker(node),
                )
            });
            let Some((index, _)) = best else { break };
            chosen.push(free.remove(index));
        }
        chosen.iter().map(|node| node.key).collect()
    }

    fn remove_worst(&self, chosen: &mut Vec<&'a Node>) {
        let worst = chosen.iter().enumerate();
        let worst =
            worst.max_by_key(|(_, node)| (self.zone_count(node, chosen), self.tie_breaker(node)));
        if let Some((index, _)) = worst {
            chosen.remove(index);
        }
    }

    /// The number of chosen nodes in the zone of this node, if zones must be distinct.
    fn zone_count(&self, node: &Node, chosen: &[&Node]) -> usize {
        match self.target.zones {
            ZoneRule::Distinct => chosen.iter().filter(|one| one.zone == node.zone).count(),
            ZoneRule::Any => 0,
        }
    }

    /// Prefers nodes with fewer services, and breaks ties deterministically.
    fn tie_breaker(&self, node: &Node) -> (usize, NodeKey) {
        (self.load.get(&node.key).copied().unwrap_or(0), node.key)
    }
}

#[cfg(test)]
mod tests;
