//! Derives a domain's DNS records, and the cause of a failed reachability test, from the nodes that
//! serve public https. No I/O.

use protocol::addresses::is_public_address;
use protocol::port_forwarding::{ExternalPort, PortMapping, PortProblem};
use protocol::reach::{Home, Obstacle, RouterPorts, Routes, Visit};
use protocol::resolver::ADDRESSES_MAX;
use std::collections::BTreeSet;
use std::net::IpAddr;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) home: Home,
    pub(crate) ports: RouterPorts,
}

impl Node {
    pub(crate) fn has_family_of(&self, address: IpAddr) -> bool {
        let mut all = self.home.addresses.iter();
        all.any(|own| own.is_ipv4() == address.is_ipv4())
    }

    /// Whether `other` is another node behind the same router.
    fn is_sibling(&self, other: &Self) -> bool {
        let mut addresses = self.home.addresses.iter();
        self.name != other.name && addresses.any(|one| other.home.addresses.contains(one))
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
    /// The names of the nodes that are up, but have not responded.
    pub(crate) silent: Vec<String>,
    /// Whether this node sees at least half of the cluster.
    pub(crate) is_majority: bool,
    /// If this node's services have failed: its domains, which are then missing in `own`.
    pub(crate) withdrawn: Option<Vec<String>>,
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
        self.all()
            .filter(move |other| other.zone != node.zone && !node.is_sibling(other))
    }

    /// This node's domains, except those that no node serves any more.
    pub(crate) fn domains(&self) -> impl Iterator<Item = &String> {
        let is_served = |domain: &&String| self.serving(domain).next().is_some();
        let withdrawn = self.withdrawn.iter().flatten().filter(is_served);
        self.own.home.domains.iter().chain(withdrawn)
    }

    fn serving<'a>(&'a self, domain: &String) -> impl Iterator<Item = &'a Node> + Clone {
        self.all().filter(|node| node.home.domains.contains(domain))
    }

    /// Whether this node has failed, and others with public addresses serve all its domains.
    pub(crate) fn is_replaceable(&self) -> bool {
        let others = self.others.iter();
        let public = Vec::from_iter(others.filter(|other| !other.home.addresses.is_empty()));
        let is_served = |domain| public.iter().any(|one| one.home.domains.contains(domain));
        let withdrawn = self.withdrawn.as_ref();
        !public.is_empty() && withdrawn.is_some_and(|domains| domains.iter().all(is_served))
    }

    /// The ports that the router of `node` forwards to other nodes that respond.
    pub(crate) fn sibling_ports(&self, node: &Node) -> BTreeSet<ExternalPort> {
        let siblings = self.all().filter(|other| node.is_sibling(other));
        siblings
            .flat_map(|other| &other.ports.forwarded)
            .copied()
            .collect()
    }

    /// Whether a router forwards each port to one of its nodes; any of them can serve it. All nodes
    /// of the domain must agree, because one that has just started has not detected any problem yet.
    fn has_all_ports(&self, domain: &String, address: &IpAddr) -> bool {
        let mut nodes = self
            .serving(domain)
            .filter(|node| node.home.addresses.contains(address));
        nodes.all(|node| {
            !node.home.closed.contains(address)
                && node.ports.missing.is_subset(&self.sibling_ports(node))
        })
    }

    /// Whether this node updates a domain's records: of all candidates, only the one whose name
    /// sorts first does. A failed node does it only if there is no candidate.
    pub(crate) fn is_updater(&self, domain: &String) -> bool {
        let is_first = match self.first_candidate(domain) {
            Some(first) => *first == self.own.name,
            None => {
                let mut withdrawn = self.withdrawn.iter().flatten();
                self.own.home.updates_records && withdrawn.any(|one| one == domain)
            }
        };
        self.is_majority && is_first
    }

    fn first_candidate(&self, domain: &String) -> Option<&String> {
        let candidates = self
            .serving(domain)
            .filter(|node| node.home.updates_records);
        candidates.map(|node| &node.name).min()
    }

    /// Whether this node has to act when `other` fails or its addresses change.
    pub(crate) fn depends_on(&self, other: &Node) -> bool {
        let (mut own, theirs) = (self.domains(), &other.home.domains);
        self.own.is_sibling(other)
            || own.any(|domain| self.records_depend_on(other, domain))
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
        let serving = self.serving(domain);
        let has_ipv4 = serving.flat_map(Node::reachable).any(|one| one.is_ipv4());
        other.home.domains.contains(domain) || !has_ipv4
    }

    /// Whether `https` forwards the domain's visitors to `other`, and another node can replace it.
    fn route_depends_on(&self, other: &Node, domain: &String) -> bool {
        let serving = self.serving(domain);
        !self.own.home.domains.contains(domain)
            && serving.clone().count() > 1
            && serving.map(|node| &node.name).min() == Some(&other.name)
    }

    /// The addresses that a domain should resolve to: the reachable addresses of its nodes. If none
    /// is IPv4, adds the IPv4 addresses of the other sites, which proxy the connections. If nothing
    /// is reachable, the tests may be wrong, so all addresses of its nodes are used.
    ///
    /// A router that forwards a port to no running node is left out while another one has all.
    pub(crate) fn records(&self, domain: &String) -> Vec<IpAddr> {
        let serving = self.serving(domain);
        let mut found: BTreeSet<IpAddr> = serving.clone().flat_map(Node::reachable).collect();
        let is_complete =
            |address: &IpAddr| address.is_ipv4() && self.has_all_ports(domain, address);
        if found.iter().any(is_complete) {
            found.retain(|address| address.is_ipv6() || is_complete(address));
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

    /// Whether the records point to a node that must forward the domain's visitors, and that has
    /// only just appeared. It would answer 404 until it knows the route.
    pub(crate) fn has_new_proxy(&self, domain: &String, before: &Self) -> bool {
        let records = self.records(domain).into_iter();
        records
            .filter_map(|address| self.owner(address))
            .any(|node| {
                !node.home.domains.contains(domain) && before.all().all(|old| old.name != node.name)
            })
    }

    /// Whether `records` would delete A records that may be correct: it has only IPv6 addresses, and
    /// a node of the domain does not know its IPv4 address.
    pub(crate) fn is_ipv4_unknown(&self, domain: &String, records: &[IpAddr]) -> bool {
        let mut serving = self.serving(domain);
        records.first().is_some_and(IpAddr::is_ipv6)
            && serving.any(|node| !node.home.addresses.iter().any(IpAddr::is_ipv4))
    }

    /// A silent node keeps its routes from `before`, unless another node serves the domain. Its
    /// uplink may only be busy.
    pub(crate) fn routes(&self, before: Routes) -> Routes {
        let kept = before.domains.into_iter().filter(|(domain, node)| {
            let is_silent = node.as_ref().is_some_and(|name| self.silent.contains(name));
            is_silent && self.serving(domain).next().is_none()
        });
        let domains = self.all().flat_map(|node| {
            let name = (node.name != self.own.name).then_some(&node.name);
            let domains = node.home.domains.iter();
            domains.map(move |domain| (domain.clone(), name.cloned()))
        });
        Routes {
            own: self.own.home.addresses.clone(),
            domains: domains.chain(kept).collect(),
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

/// Summarises the results of `portmap`. A port of https never counts as missing: it may be
/// forwarded manually, which only the tests from outside can tell.
pub(crate) fn router_ports(https: &[PortMapping], replicated: &[PortMapping]) -> RouterPorts {
    let is_forwarded =
        |port: &&PortMapping| port.problem.is_none() && port.public.is_none_or(|at| at.is_ipv4());
    // Without a router, nothing has to be forwarded.
    let is_missing =
        |port: &&PortMapping| !matches!(port.problem, None | Some(PortProblem::NoRouter));
    let forwarded = https.iter().chain(replicated).filter(is_forwarded);
    let missing = replicated.iter().filter(is_missing);
    RouterPorts {
        forwarded: forwarded.map(PortMapping::external).collect(),
        missing: missing.map(PortMapping::external).collect(),
    }
}

/// Release 0.3 does not report its ports, so it may have those of https. If another device has
/// them, `status` on that node reports it.
pub(crate) fn assumed_router_ports() -> RouterPorts {
    RouterPorts {
        forwarded: [80, 443].map(ExternalPort::Tcp).into(),
        missing: BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each string is a node's domain, then its addresses. `-` marks an unreachable address, `+` a
    /// forwarded port, and `!` a missing one.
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
            let ports = |mark: char| {
                let numbers = words().filter_map(|word| word.strip_prefix(mark)?.parse().ok());
                numbers.map(ExternalPort::Tcp).collect()
            };
            Node {
                name: number.to_string(),
                zone: number.to_string(),
                home,
                ports: RouterPorts {
                    forwarded: ports('+'),
                    missing: ports('!'),
                },
            }
        });
        Homes {
            own: nodes.next().unwrap(),
            others: nodes.collect(),
            silent: Vec::new(),
            is_majority: true,
            withdrawn: None,
        }
    }

    /// The same, after the services of the first node have failed.
    fn failed(nodes: &[&str]) -> Homes {
        let mut homes = homes(nodes);
        homes.withdrawn = Some(std::mem::take(&mut homes.own.home.domains));
        homes
    }

    #[test]
    fn silent_node_keeps_the_routes_that_no_other_can_take() {
        let all = homes(&["a", "b", "c", "c"]);
        let before = all.routes(Routes::default());
        let nodes_after = |silent: &[&str]| {
            let mut now = all.clone();
            now.others.retain(|node| node.name == "3");
            now.silent = silent.iter().map(|name| name.to_string()).collect();
            let routes = now.routes(before.clone()).domains.into_iter();
            Vec::from_iter(routes.filter_map(|(_, node)| node))
        };
        assert_eq!(nodes_after(&["1", "2"]), ["3", "1"]);
        assert_eq!(nodes_after(&[]), ["3"], "the others are down");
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
        let lacking = "a 9.0.0.1 2a01::1 !25";
        let (beside_open, beside_closed) = ([lacking, "a 9.0.0.2"], [lacking, "a -9.0.0.2"]);
        check(&beside_open, "[9.0.0.2, 2a01::1]");
        check(&beside_closed, "[9.0.0.1, 2a01::1]");
        check(&["a 2a01::1", "b 9.0.0.3 2a01::3"], "[9.0.0.3, 2a01::1]");
        check(&["a -9.0.0.1", "b -9.0.0.3"], "[9.0.0.1]");
    }

    #[test]
    fn only_a_new_node_that_forwards_visitors_delays_the_records() {
        let delays =
            |before: &[&str], now: &[&str]| homes(now).has_new_proxy(&"a".into(), &homes(before));
        assert!(delays(&["a"], &["a", "b 9.0.0.3"]));
        assert!(!delays(&["a"], &["a", "a 9.0.0.3"]));
        assert!(!delays(&["a"], &["a 9.0.0.1", "b 9.0.0.3"]));
        assert!(!delays(&["a", "b 9.0.0.2"], &["a", "b 9.0.0.3"]));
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
        let is_listed = |first: &str, second: &str| {
            let records = homes(&["a 9.0.0.2 +25 +993", first, second]).records(&"a".into());
            records.contains(&[9, 0, 0, 1].into())
        };
        assert!(is_listed("a 9.0.0.1 +25 !993", "a 9.0.0.1 !25 +993"));
        // Another device or a failed node has port 25.
        assert!(!is_listed("a 9.0.0.1 !25 !993", "a 9.0.0.1 !25 +993"));
        // The second node has just started.
        assert!(!is_listed("a 9.0.0.1 !25", "a 9.0.0.1"));
        assert!(!is_listed("a -9.0.0.1", "a 9.0.0.1"));
        // A failed node has no domain, and has found its own ports closed.
        assert!(is_listed(" -9.0.0.1", "a 9.0.0.1"));
    }

    #[test]
    fn old_node_may_have_port_80_of_its_own_router_only() {
        for (other, expected) in [("a 9.0.0.1", true), ("a 9.0.0.2", false)] {
            let mut homes = homes(&["a 9.0.0.1", other]);
            homes.others[0].ports = assumed_router_ports();
            let ports = homes.sibling_ports(&homes.own);
            assert_eq!(ports.contains(&ExternalPort::Tcp(80)), expected);
        }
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

    #[test]
    fn node_is_replaceable_only_by_a_public_node_of_its_domain() {
        for (nodes, expected) in [
            (&["a 9.9.0.1"][..], false),
            (&["a 9.9.0.1", "a"], false),
            (&["a 9.9.0.1", "b 9.9.0.2"], false),
            (&["a 9.9.0.1", "a 9.9.0.1"], true),
            (&["a 9.9.0.1", "b 9.9.0.2", "a 9.9.0.3"], true),
        ] {
            assert_eq!(failed(nodes).is_replaceable(), expected, "{nodes:?}");
            assert!(!homes(nodes).is_replaceable(), "{nodes:?}");
        }
    }

    #[test]
    fn failed_node_updates_the_records_only_if_no_other_can() {
        let (mut homes, domain) = (failed(&["a 9.0.0.1", "a 9.0.0.2"]), "a".to_owned());
        assert!(!homes.is_updater(&domain));
        homes.others[0].home.updates_records = false;
        assert!(homes.is_updater(&domain));
        assert_eq!(homes.records(&domain), [IpAddr::from([9, 0, 0, 2])]);
        // No other address would be better.
        assert_eq!(failed(&["a 9.0.0.1", "b 9.0.0.2"]).domains().count(), 0);
    }
}
