//! Path selection, based on the links of this node and of its neighbours. No I/O.

use protocol::addresses::is_public_address;
use protocol::cluster::{NodeEntry, NodeKey, Roster};
use protocol::mesh::{Neighbour, View};
use protocol::paths::{Contact, OnlyRelay, Path, Route};
use std::collections::BTreeMap;

/// The view of this node, and the last view of each node with which it has a link.
pub(super) struct Topology {
    pub(super) own: NodeKey,
    pub(super) views: BTreeMap<NodeKey, View>,
}

impl Topology {
    /// What `node` has reported about its links with `other`.
    fn edge(&self, node: &NodeKey, other: &NodeKey) -> Option<&Neighbour> {
        self.views.get(node)?.neighbours.get(other)
    }

    /// Whether `relay` can relay for `node`. New links do not count: while a node starts, its
    /// direct links may come up a few milliseconds later.
    pub(super) fn relays_for(&self, relay: &NodeKey, node: &NodeKey) -> bool {
        let edge = self.edge(relay, node);
        edge.is_some_and(|edge| edge.connects_in && edge.is_settled)
    }

    /// The best path to a member: direct, else reverse, else through the nearest relay.
    pub(super) fn route(&self, to: &NodeKey) -> Option<Route> {
        if let Some(edge) = self.edge(&self.own, to) {
            return Some(Route {
                path: edge.reached_at.map_or(Path::Reverse, Path::Direct),
                round_trip_us: edge.round_trip_us,
            });
        }
        self.relayed_route(to)
    }

    pub(super) fn relayed_route(&self, to: &NodeKey) -> Option<Route> {
        let neighbours = self.views.get(&self.own)?.neighbours.iter();
        let relayed = neighbours.filter_map(|(relay, first)| {
            let second = self.edge(relay, to)?;
            let works = first.reached_at.is_some() && first.is_settled;
            (works && self.relays_for(relay, to)).then_some(Route {
                path: Path::Relayed(*relay),
                round_trip_us: first.round_trip_us.saturating_add(second.round_trip_us),
            })
        });
        relayed.min_by_key(|route| route.round_trip_us)
    }

    /// The public addresses at which some node has reached a member.
    pub(super) fn reachable(&self) -> Vec<Contact> {
        let edges = self.views.values().flat_map(|view| &view.neighbours);
        let reached = edges.filter_map(|(key, edge)| Some((*key, edge.reached_at?)));
        let public = reached.filter(|(_, address)| is_public_address(address.ip()));
        // One address for each member and address family.
        let public = public.map(|(key, address)| ((key, address.is_ipv6()), (key, address)));
        public.collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Finds two members that can reach each other only through relays in a single third zone.
    pub(super) fn only_relay(&self, roster: &Roster) -> Option<OnlyRelay> {
        // A node's links are known only if it has sent its view.
        let has_sent_view = |node: &&NodeEntry| self.views.contains_key(&node.key);
        let firsts = roster.members().filter(has_sent_view);
        let mut pairs = firsts.flat_map(|one| roster.members().map(move |other| (one, other)));
        pairs.find_map(|(one, other)| {
            if one.key == other.key || self.edge(&one.key, &other.key).is_some() {
                return None;
            }
            let mut relays = roster.members().filter(|relay| {
                self.relays_for(&relay.key, &one.key) && self.relays_for(&relay.key, &other.key)
            });
            let zone = &relays.next()?.zone;
            let is_third = *zone != one.zone && *zone != other.zone;
            (is_third && relays.all(|relay| relay.zone == *zone)).then(|| OnlyRelay {
                zone: zone.clone(),
                between: [one.name.clone(), other.name.clone()],
            })
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use protocol::cluster::{ClusterId, GossipKey, NodeStatus};
    use std::net::SocketAddr;

    fn key(number: u8) -> NodeKey {
        NodeKey([number; 32])
    }

    fn address(number: u8) -> SocketAddr {
        ([9, 9, 0, number], 3901).into()
    }

    /// What node 1 knows, given the links as (from, to, round-trip time).
    fn topology(links: &[(u8, u8, u32)]) -> Topology {
        let mut views = BTreeMap::<NodeKey, View>::new();
        for &(from, to, round_trip_us) in links {
            for (node, other) in [(from, to), (to, from)] {
                let view = views.entry(key(node)).or_default();
                let edge = view.neighbours.entry(key(other)).or_default();
                (edge.round_trip_us, edge.is_settled) = (round_trip_us, true);
                match node == from {
                    true => edge.reached_at = Some(address(to)),
                    false => edge.connects_in = true,
                }
            }
        }
        views.retain(|node, view| *node == key(1) || view.neighbours.contains_key(&key(1)));
        Topology { own: key(1), views }
    }

    fn roster(zones: &[&str]) -> Roster {
        let nodes = (1..).zip(zones).map(|(number, zone)| NodeEntry {
            key: key(number),
            gossip_key: GossipKey([number; 32]),
            name: format!("n{number}"),
            zone: (*zone).into(),
            capacity_bytes: 0,
            mesh: String::new(),
            gossip: String::new(),
            standing: NodeStatus::Member,
        });
        Roster {
            cluster: ClusterId([1; 16]),
            version: 1,
            nodes: nodes.collect(),
        }
    }

    #[test]
    fn path_order_is_direct_then_reverse_then_nearest_relay() {
        let route = |links: &[_]| {
            let route = topology(links).route(&key(2));
            route.map(|route| (route.path, route.round_trip_us))
        };
        let relays = [(1, 3, 1), (2, 3, 30), (1, 4, 10), (2, 4, 10)];
        assert_eq!(route(&relays), Some((Path::Relayed(key(4)), 20)));
        let reverse = [&relays[..], &[(2, 1, 50)]].concat();
        assert_eq!(route(&reverse), Some((Path::Reverse, 50)));
        let direct = [&reverse[..], &[(1, 2, 50)]].concat();
        assert_eq!(route(&direct), Some((Path::Direct(address(2)), 50)));
        // Both ends must be able to connect to the relay.
        assert_eq!(route(&[(1, 3, 1), (3, 2, 1)]), None);
        assert_eq!(route(&[(3, 1, 1), (2, 3, 1)]), None);
    }

    #[test]
    fn new_link_is_not_used_for_relaying() {
        for (node, other) in [(1, 3), (3, 2)] {
            let mut topology = topology(&[(1, 3, 1), (2, 3, 1)]);
            let view = topology.views.get_mut(&key(node)).unwrap();
            view.neighbours.get_mut(&key(other)).unwrap().is_settled = false;
            assert_eq!(topology.route(&key(2)), None);
        }
    }

    #[test]
    fn only_relay_is_a_third_zone_without_an_alternative() {
        let zone = |links: &[_], zones: &[_]| {
            let found = topology(links).only_relay(&roster(zones));
            found.map(|found| format!("{} {}", found.zone, found.between.join(" ")))
        };
        let one_relay = [(1, 3, 1), (2, 3, 1)];
        assert_eq!(zone(&one_relay, &["a", "b", "c"]).unwrap(), "c n1 n2");
        assert_eq!(zone(&one_relay, &["a", "b", "b"]), None);
        let seen_by_the_relay = [(2, 1, 1), (3, 1, 1)];
        assert_eq!(
            zone(&seen_by_the_relay, &["a", "b", "c"]).unwrap(),
            "a n2 n3"
        );
        let two_relays = [(1, 3, 1), (2, 3, 1), (1, 4, 1), (2, 4, 1), (3, 4, 1)];
        assert_eq!(zone(&two_relays, &["a", "b", "c", "d"]), None);
        assert_eq!(zone(&two_relays, &["a", "b", "c", "c"]).unwrap(), "c n1 n2");
        assert_eq!(
            zone(&[(1, 3, 1), (2, 3, 1), (2, 1, 1)], &["a", "b", "c"]),
            None
        );
    }

    #[test]
    fn reachable_addresses_include_this_node() {
        let reachable = topology(&[(2, 1, 1), (1, 3, 1), (2, 3, 1)]).reachable();
        assert_eq!(reachable, [(key(1), address(1)), (key(3), address(3))]);
    }
}
