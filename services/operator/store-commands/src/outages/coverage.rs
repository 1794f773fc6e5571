//! Whether the remaining nodes provide each domain, the sites, the console and the backups. No I/O.

use super::endpoints::Endpoints;
use super::outage::{Cause, Feature, Outage};
use std::collections::BTreeSet;
use std::net::IpAddr;

pub(super) struct Node {
    pub(super) name: String,
    pub(super) zone: String,
    pub(super) is_online: bool,
    pub(super) endpoints: Endpoints,
    pub(super) makes_backups: bool,
    /// It has sites and no report, so it may serve any domain, and its own console.
    pub(super) may_have_https: bool,
}

/// The nodes, without those that are offline or in `lost_zone`.
pub(super) struct Coverage<'a> {
    nodes: &'a [Node],
    lost_zone: Option<&'a str>,
}

impl<'a> Coverage<'a> {
    pub(super) fn new(nodes: &'a [Node], lost_zone: Option<&'a str>) -> Self {
        Self { nodes, lost_zone }
    }

    pub(super) fn outages(&self) -> Vec<Outage> {
        let mut all = Vec::from_iter(self.domains().filter_map(|domain| self.domain(domain)));
        let backups = self.unless_provided(Feature::Backups, Cause::NoSchedule, &|node| {
            node.makes_backups
        });
        all.extend(
            [self.sites(), self.console(), backups]
                .into_iter()
                .flatten(),
        );
        all
    }

    /// The features of this cluster that stop with the store.
    pub(super) fn users_of_the_store(&self) -> Vec<Feature> {
        let has = |feature, test: fn(&Node) -> bool| self.nodes.iter().any(test).then_some(feature);
        let all = [
            has(Feature::Sites, |node| node.endpoints.has_sites),
            has(Feature::Console, |node| node.endpoints.has_remote_console),
            has(Feature::Backups, |node| node.makes_backups),
        ];
        all.into_iter().flatten().collect()
    }

    /// The domains without records, or with an address that no node knows as its own.
    pub(super) fn unlocated_domains(&self) -> Vec<&'a str> {
        let is_unknown = |at: &IpAddr| self.owners(*at).next().is_none();
        self.domains()
            .filter(|domain| {
                self.records(domain)
                    .is_none_or(|all| all.iter().any(is_unknown))
            })
            .collect()
    }

    fn remains(&self, node: &Node) -> bool {
        node.is_online && self.lost_zone != Some(&node.zone)
    }

    fn has_unknown_spare(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| node.may_have_https && self.remains(node))
    }

    fn domains(&self) -> impl Iterator<Item = &'a str> {
        let all = self
            .nodes
            .iter()
            .flat_map(|node| node.endpoints.domains.keys());
        BTreeSet::from_iter(all.map(String::as_str)).into_iter()
    }

    fn owners(&self, at: IpAddr) -> impl Iterator<Item = &'a Node> {
        self.nodes
            .iter()
            .filter(move |node| node.endpoints.addresses.contains(&at))
    }

    /// An outage if some nodes provide the feature, and none of them remains.
    fn unless_provided(
        &self,
        feature: Feature,
        cause: Cause,
        provides: &dyn Fn(&Node) -> bool,
    ) -> Option<Outage> {
        let providers = Vec::from_iter(self.nodes.iter().filter(|node| provides(node)));
        let is_missing = !providers.is_empty() && !providers.iter().any(|node| self.remains(node));
        is_missing.then(|| Outage::new(feature, cause, providers.iter().map(|node| &*node.name)))
    }

    /// The addresses of a domain, preferably as an online node has resolved them.
    fn records(&self, domain: &str) -> Option<Vec<IpAddr>> {
        let online = self.nodes.iter().filter(|node| node.is_online);
        let mut known = online
            .chain(self.nodes)
            .filter_map(|node| node.endpoints.domains.get(domain));
        known.find(|records| !records.is_empty()).cloned()
    }

    fn domain(&self, domain: &str) -> Option<Outage> {
        let feature = || Feature::Domain(domain.into());
        let serves =
            |node: &Node| node.endpoints.domains.contains_key(domain) || node.may_have_https;
        if let Some(outage) = self.unless_provided(feature(), Cause::NoDomain, &serves) {
            return Some(outage);
        }
        let works = |at: &IpAddr| {
            let is_closed = self
                .nodes
                .iter()
                .any(|node| node.is_online && node.endpoints.closed.contains(at));
            let mut owners = self.owners(*at).peekable();
            !is_closed && (owners.peek().is_none() || owners.any(|node| self.remains(node)))
        };
        // Unknown records point at best to all nodes.
        let all = self.nodes.iter().flat_map(|node| &node.endpoints.addresses);
        let records = self
            .records(domain)
            .unwrap_or_else(|| all.copied().collect());
        if records.is_empty() || records.iter().any(works) {
            return None;
        }
        // Any node with an open address will do, because it forwards the domains of others.
        let remaining = || self.nodes.iter().filter(|node| self.remains(node));
        let has_spare = remaining().any(|node| node.endpoints.addresses.iter().any(works));
        if has_spare && remaining().any(|node| serves(node) && node.endpoints.updates_records) {
            return None;
        }
        let owners = records.iter().flat_map(|at| self.owners(*at));
        let lost = Vec::from_iter(
            owners
                .filter(|node| !self.remains(node))
                .map(|node| &*node.name),
        );
        let cause = match (lost.is_empty(), has_spare) {
            (true, _) => Cause::PortClosed,
            (false, true) => Cause::FixedRecords,
            (false, false) => Cause::NoAddress,
        };
        Some(Outage::new(feature(), cause, lost))
    }

    /// The sites of a cluster without a domain. Plain HTTP on another node does not replace HTTPS.
    fn sites(&self) -> Option<Outage> {
        if self.domains().next().is_some() || self.has_unknown_spare() {
            return None;
        }
        let check = |cause, test: fn(&Endpoints) -> bool| {
            self.unless_provided(Feature::Sites, cause, &|node| test(&node.endpoints))
        };
        check(Cause::NoHttps, |one| one.has_https)
            .or_else(|| check(Cause::NoAddress, |one| !one.addresses.is_empty()))
            .or_else(|| check(Cause::NoWeb, |one| one.has_sites))
    }

    /// If the console has a host in a domain, users know only that address.
    fn console(&self) -> Option<Outage> {
        let host = self
            .nodes
            .iter()
            .find_map(|node| node.endpoints.console_host.as_ref());
        if host.is_none() && self.has_unknown_spare() {
            return None;
        }
        let serves = |Node { endpoints, .. }: &Node| {
            endpoints.has_remote_console && endpoints.console_host.as_ref() == host
        };
        self.unless_provided(Feature::Console, Cause::NoConsole, &serves)
            .or_else(|| {
                let outage = self.domain(host?.split_once('.')?.1)?;
                Some(Outage {
                    feature: Feature::Console,
                    ..outage
                })
            })
    }
}
