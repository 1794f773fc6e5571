//! Derives a domain's DNS records, and the cause of a failed reachability test, from the nodes that
//! serve public https. No I/O.

use protocol::addresses::is_public_address;
use protocol::port_forwarding::PortProblem;
use protocol::reach::{Home, Obstacle, Routes, Visit};
use protocol::resolver::ADDRESSES_MAX;
use std::collections::BTreeSet;
use std::net::IpAddr;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) home: Home,
    /// Whether its router does not forward a port of a replicated application.
    pub(crate) lacks_ports: bool,
}

impl Node {
    pub(crate) fn has_family_of(&self, address: IpAddr) -> bool {
        let mut all = self.home.addresses.iter();
        all.any(|own| own.is_ipv4() == address.is_ipv4())
    }

    fn reachable(&self) -> impl Iterator<Item = IpAddr> {
        let all = self.home.addresses.iter().copied();
        all.filter(|address| is_public_address(*address) && !self.home.closed.contains(address))
    }
}

/// This node, and the others that respond.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Homes {
    pub(crate) own: Node,
    pub(crate) others: Vec<Node>,
    /// Whether this node sees at least half of the cluster.
    pub(crate) is_majority: bool,
}

impl Homes {
    fn all(&self) -> impl Iterator<Item = &Node> + Clone {
        std::iter::once(&self.own).chain(&self.others)
    }

    pub(crate) fn owner(&self, address: IpAddr) -> Option<&Node> {
        self.all()
            .find(|node| node.home.addresses.contains(&address))
    }

    /// The nodes in other zones, except those behind the same router.
    pub(crate) fn outside_of<'a>(&'a self, node: &'a Node) -> impl Iterator<Item = &'a Node> {
        let is_shared = |address| node.home.addresses.contains(address);
        self.all().filter(move |other| {
            other.zone != node.zone && !other.home.addresses.iter().any(is_shared)
        })
    }

    /// Whether this problem of this node keeps visitors from a port of a replicated application.
    /// Nodes behind one router can each have some of the ports, and all serve them alike.
    pub(crate) fn is_obstacle(&self, problem: &PortProblem) -> bool {
        let mut of_others = self.others.iter().flat_map(|node| &node.home.addresses);
        match problem {
            PortProblem::NoRouter => false,
            PortProblem::Taken => !of_others.any(|one| self.own.home.addresses.contains(one)),
            _ => true,
        }
    }

    /// Whether this node updates a domain's records: of all candidates, only the one whose name
    /// sorts first does.
    pub(crate) fn is_updater(&self, domain: &String) -> bool {
        self.is_majority && self.first_candidate(domain) == Some(&self.own.name)
    }

    fn first_candidate(&self, domain: &String) -> Option<&String> {
        let candidates = self
            .all()
            .filter(|node| node.home.updates_records && node.home.domains.contains(domain));
        candidates.map(|node| &node.name).min()
    }

    /// Whether this node has to act when `other` fails or its addresses change.
    pub(crate) fn depends_on(&self, other: &Node) -> bool {
        let (own, theirs) = (&self.own.home.domains, &other.home.domains);
        own.iter()
            .any(|domain| self.records_depend_on(other, domain))
            || theirs
                .iter()
                .any(|domain| self.route_depends_on(other, domain))
    }

    /// The updater depends on the nodes whose addresses [`Homes::records`] considers. The other
    /// candidates depend on the updater, because one of them replaces it.
    fn records_depend_on(&self, other: &Node, domain: &String) -> bool {
        if !self.is_updater(domain) {
            return self.own.home.updates_records
                && self.first_candidate(domain) == Some(&other.name);
        }
        let serving = self.all().filter(|node| node.home.domains.contains(domain));
        let has_ipv4 = serving.flat_map(Node::reachable).any(|one| one.is_ipv4());
        other.home.domains.contains(domain) || !has_ipv4
    }

    /// Whether `https` forwards the domain's visitors to `other`, and another node can replace it.
    fn route_depends_on(&self, other: &Node, domain: &String) -> bool {
        let serving = self.all().filter(|node| node.home.domains.contains(domain));
        !self.own.home.domains.contains(domain)
            && serving.clone().count() > 1
            && serving.map(|node| &node.name).min() == Some(&other.name)
    }

    /// The addresses that a domain should resolve to: the reachable addresses of its nodes. If none
    /// is IPv4, adds the IPv4 addresses of the other sites, which proxy the connections. If nothing
    /// is reachable, the tests may be wrong, so all addresses of its nodes are used.
    ///
    /// A router that refuses a port of an application is left out while another one forwards all.
    pub(crate) fn records(&self, domain: &String) -> Vec<IpAddr> {
        let serving = self.all().filter(|node| node.home.domains.contains(domain));
        let mut found: BTreeSet<IpAddr> = serving.clone().flat_map(Node::reachable).collect();
        let complete = serving.clone().filter(|node| !node.lacks_ports);
        let complete = Vec::from_iter(complete.flat_map(Node::reachable));
        if complete.iter().any(IpAddr::is_ipv4) {
            found.retain(|address| address.is_ipv6() || complete.contains(address));
        }
        if !found.iter().any(IpAddr::is_ipv4) {
            found.extend(self.all().flat_map(Node::reachable).filter(IpAddr::is_ipv4));
        }
        if found.is_empty() {
            found.extend(serving.flat_map(|node| &node.home.addresses));
        }
        let family =
            |is: fn(&IpAddr) -> bool| found.iter().copied().filter(is).take(ADDRESSES_MAX / 2);
        family(IpAddr::is_ipv4)
            .chain(family(IpAddr::is_ipv6))
            .collect()
    }

    /// Whether `records` would delete A records that may be correct: it has only IPv6 addresses, and
    /// a node of the domain does not know its IPv4 address.
    pub(crate) fn is_ipv4_unknown(&self, domain: &String, records: &[IpAddr]) -> bool {
        let mut serving = self.all().filter(|node| node.home.domains.contains(domain));
        records.first().is_some_and(IpAddr::is_ipv6)
            && serving.any(|node| !node.home.addresses.iter().any(IpAddr::is_ipv4))
    }

    pub(crate) fn routes(&self) -> Routes {
        let domains = self.all().flat_map(|node| {
            let name = (node.name != self.own.name).then_some(&node.name);
            let domains = node.home.domains.iter();
            domains.map(move |domain| (domain.clone(), name.cloned()))
        });
        Routes {
            own: self.own.home.addresses.clone(),
            domains: domains.collect(),
        }
    }

    /// Whether an address is known not to belong to any of the cluster's sites. A node does not
    /// know its IPv4 address if port forwarding was set up manually.
    pub(crate) fn is_foreign(&self, address: IpAddr) -> bool {
        let all_known = address.is_ipv6() || self.all().all(|node| node.has_family_of(address));
        self.owner(address).is_none() && (all_known || !is_public_address(address))
    }

    /// Diagnoses one address. `visit` is `None` if no node could test it.
    pub(crate) fn obstacle(&self, address: IpAddr, visit: Option<&Visit>) -> Option<Obstacle> {
        let is_own = self.own.home.addresses.contains(&address);
        let may_be_own = self.owner(address).is_none() && !self.own.has_family_of(address);
        match visit {
            // A server outside the cluster may also have a valid certificate for the name.
            _ if self.is_foreign(address) => Some(Obstacle::WrongRecord(address)),
            Some(Visit::PageWithoutHttp) if is_own || may_be_own => {
                Some(Obstacle::HttpClosed(address))
            }
            None | Some(Visit::Page | Visit::PageWithoutHttp) => None,
            Some(Visit::Closed) => Some(Obstacle::PortClosed(address)),
            Some(Visit::Failed(why)) => Some(Obstacle::NoPage(address, why.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each string is a node's domain, then its addresses. `-` marks an unreachable address.
    fn homes(nodes: &[&str]) -> Homes {
        let mut nodes = nodes.iter().enumerate().map(|(number, text)| {
            let words = || text.split(' ');
            let home = Home {
                addresses: words()
                    .filter_map(|word| word.trim_matches('-').parse().ok())
                    .collect(),
                closed: words()
                    .filter_map(|word| word.strip_prefix('-')?.parse().ok())
                    .collect(),
                domains: words().take(1).map(str::to_owned).collect(),
                updates_records: true,
            };
            Node {
                name: number.to_string(),
                zone: number.to_string(),
                home,
                lacks_ports: text.ends_with("lacks-ports"),
            }
        });
        Homes {
            own: nodes.next().unwrap(),
            others: nodes.collect(),
            is_majority: true,
        }
    }

    #[test]
    fn records_point_to_reachable_homes() {
        let check = |nodes: &[&str], expected| {
            assert_eq!(format!("{:?}", homes(nodes).records(&"a".into())), expected)
        };
        check(
            &["a 9.0.0.1", "a 9.0.0.2", "b 9.0.0.3"],
            "[9.0.0.1, 9.0.0.2]",
        );
        check(&["a -9.0.0.1", "a 9.0.0.2"], "[9.0.0.2]");
        let lacking = "a 9.0.0.1 2a01::1 lacks-ports";
        let (beside_open, beside_closed) = ([lacking, "a 9.0.0.2"], [lacking, "a -9.0.0.2"]);
        check(&beside_open, "[9.0.0.2, 2a01::1]");
        check(&beside_closed, "[9.0.0.1, 2a01::1]");
        check(&["a 2a01::1", "b 9.0.0.3 2a01::3"], "[9.0.0.3, 2a01::1]");
        check(&["a -9.0.0.1", "b -9.0.0.3"], "[9.0.0.1]");
    }

    #[test]
    fn unknown_ipv4_address_differs_from_an_unreachable_one() {
        let is_ipv4_unknown = |nodes| {
            let (homes, domain) = (homes(nodes), "a".to_owned());
            homes.is_ipv4_unknown(&domain, &homes.records(&domain))
        };
        assert!(is_ipv4_unknown(&["a 2a01::1"]));
        assert!(is_ipv4_unknown(&["a -9.0.0.1 2a01::1", "a"]));
        assert!(!is_ipv4_unknown(&["a -9.0.0.1 2a01::1", "b"]));
        assert!(!is_ipv4_unknown(&["a 2a01::1", "b 9.0.0.3"]));
    }

    #[test]
    fn only_one_node_in_the_majority_updates_the_records() {
        let (mut homes, domain) = (homes(&["a", "a"]), "a".to_owned());
        assert!(homes.is_updater(&domain));
        assert!(
            !Homes {
                is_majority: false,
                ..homes.clone()
            }
            .is_updater(&domain)
        );
        homes.own.name = "2".into();
        assert!(!homes.is_updater(&domain));
    }

    #[test]
    fn node_depends_only_on_those_that_cause_a_failover() {
        let check = |own: &str, nodes: &[&str], expected: &str| {
            let mut homes = homes(nodes);
            homes.own.name = own.into();
            let watched = homes.others.iter().filter(|node| homes.depends_on(node));
            let names: Vec<_> = watched.map(|node| node.name.as_str()).collect();
            assert_eq!(names.join(" "), expected, "{own} in {nodes:?}");
        };
        let shared = ["a 9.0.0.1", "a 9.0.0.2", "a 9.0.0.3", "b 9.0.0.4"];
        check("0", &shared, "1 2");
        check("9", &shared, "1");
        // Without a reachable IPv4 address, the records point to the other sites.
        check("0", &["a -9.0.0.1 2a01::1", "b 9.0.0.2", "c"], "1 2");
        // Visitors of another domain are forwarded to its first node.
        check("0", &["a 9.0.0.1", "b 9.0.0.2", "b 9.0.0.3"], "1");
    }

    #[test]
    fn nodes_behind_one_router_can_divide_its_ports() {
        let together = homes(&["a 9.0.0.1", "a 9.0.0.1"]);
        assert!(!together.is_obstacle(&PortProblem::Taken));
        assert!(together.is_obstacle(&PortProblem::LowPort));
        assert!(homes(&["a 9.0.0.1", "a 9.0.0.2"]).is_obstacle(&PortProblem::Taken));
    }

    #[test]
    fn node_behind_the_same_router_is_not_outside() {
        let homes = homes(&["a 9.0.0.1", "a -9.0.0.1", "a"]);
        let outside: Vec<_> = homes
            .outside_of(&homes.own)
            .map(|node| &node.name)
            .collect();
        assert_eq!(outside, ["2"]);
    }
}
