//! Plans which node runs each replicated application. Pure.
//!
//! An application stays on its node until that node's lease expires, the operator moves it, or the
//! node is drained, restarted or unfit. It is assigned to its next node only once no node can still
//! be running it.

use crate::cluster::service_plan::{Node, Services};
use metadata_state::RollingRestart;
use protocol::applications::{Activity, ApplicationOffer, ApplicationStatus, LocalApplications};
use protocol::cluster::NodeKey;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The inputs of one round of planning.
pub(crate) struct Plan<'a> {
    /// The current schedule.
    pub(crate) current_schedule: &'a Services,
    /// The nodes whose lease may be valid. Any other node runs nothing.
    pub(crate) nodes: Vec<(&'a Node, &'a LocalApplications)>,
    /// The rolling restart for which applications move.
    pub(crate) rolling: Option<&'a RollingRestart>,
}

/// A node that has installed an application.
#[derive(Clone, Copy)]
struct Host<'a> {
    node: &'a Node,
    all: &'a LocalApplications,
    offer: &'a ApplicationOffer,
}

impl Host<'_> {
    /// The other applications that `schedule` assigns to this node.
    fn colocated_offers(&self, schedule: &Services) -> impl Iterator<Item = &ApplicationOffer> {
        let is_here = |name| {
            schedule
                .get(name)
                .is_some_and(|nodes| nodes.contains(&self.node.key))
        };
        self.all
            .offers
            .iter()
            .filter(move |other| other.name != self.offer.name && is_here(&other.name))
    }

    fn used_mb(&self, schedule: &Services) -> u64 {
        self.colocated_offers(schedule)
            .map(|other| u64::from(other.memory_mb))
            .sum()
    }

    fn has_room(&self, schedule: &Services) -> bool {
        self.fits_beside(self.used_mb(schedule))
    }

    fn fits_beside(&self, used_mb: u64) -> bool {
        // A node reports its memory only with its first application.
        self.all.offers.is_empty()
            || used_mb + u64::from(self.offer.memory_mb) <= self.all.memory_mb
    }

    /// Whether this node runs an application that `--use` connects to this one, even indirectly.
    fn has_partner(&self, schedule: &Services) -> bool {
        let (mut partners, mut unvisited) = (BTreeSet::new(), vec![self.offer]);
        while let Some(one) = unvisited.pop() {
            unvisited.extend(self.all.offers.iter().filter(|&other| {
                (other.uses.contains(&one.name) || one.uses.contains(&other.name))
                    && partners.insert(&other.name)
            }));
        }
        self.colocated_offers(schedule)
            .any(|other| partners.contains(&other.name))
    }
}

/// How well a node suits an application. The lowest is the best, and earlier fields decide first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_unfit: bool,
    serial: Reverse<u64>,
    /// Memory limits are upper bounds, so a node without room is better than none.
    is_full: bool,
    has_no_partner: bool,
    /// A gateway reads the whole volume from other nodes.
    is_gateway: bool,
    /// The application would have to move again.
    awaits_restart: bool,
    used_mb: u64,
    zone_used_mb: u64,
}

impl<'a> Plan<'a> {
    /// The next schedule, with at most one node per application. `requests` are the moves that the
    /// operator has requested.
    pub(crate) fn next(&self, requests: &BTreeMap<String, NodeKey>) -> Services {
        let (names, mut schedule) = (self.names(), self.current_schedule.clone());
        for name in &names {
            let chosen = self.choose(name, requests.get(*name), &schedule);
            schedule.insert((*name).into(), BTreeSet::from_iter(chosen));
        }
        schedule.retain(|name, _| names.contains(name.as_str()));
        schedule
    }

    fn choose(
        &self,
        name: &str,
        request: Option<&NodeKey>,
        schedule: &Services,
    ) -> Option<NodeKey> {
        let hosts = self.hosts(name);
        let alive = || hosts.iter().filter(|host| host.node.alive);
        let requested = alive().find(|host| Some(&host.node.key) == request);
        if let Some(current) = hosts.iter().find(|host| self.is_assigned(host)) {
            let stays = match requested {
                Some(requested) => requested.node.key == current.node.key,
                None => self.is_fit(current) || !self.has_successor(current.offer),
            };
            if stays {
                return Some(current.node.key);
            }
        }
        // A request for the node that still serves it cancels the handover.
        let returning = requested
            .filter(|host| self.is_handing_over(host))
            .map(|host| host.node.key);
        if self
            .nodes
            .iter()
            .any(|(node, _)| node.may_run.contains(name) && Some(node.key) != returning)
        {
            return None;
        }
        let best = alive().min_by_key(|host| (self.rank(host, schedule), host.node.key));
        requested.or(best).map(|host| host.node.key)
    }

    fn rank(&self, host: &Host<'_>, schedule: &Services) -> Rank {
        let zone = self
            .nodes
            .iter()
            .filter(|(node, _)| node.zone == host.node.zone);
        let offer = host.offer;
        Rank {
            is_unfit: !self.is_fit(host),
            serial: Reverse(offer.serial),
            is_full: !host.has_room(schedule),
            has_no_partner: !host.has_partner(schedule),
            is_gateway: host.node.is_gateway,
            awaits_restart: self
                .rolling
                .is_some_and(|rolling| !rolling.done.contains(&host.node.key)),
            used_mb: host.used_mb(schedule),
            zone_used_mb: zone
                .map(|&(node, all)| Host { node, all, offer }.used_mb(schedule))
                .sum(),
        }
    }

    /// Whether some node can take over from an unfit node with this offer.
    pub(crate) fn has_successor(&self, current: &ApplicationOffer) -> bool {
        let hosts = self.hosts(&current.name);
        hosts.iter().any(|host| self.can_take_over(host, current))
    }

    fn can_take_over(&self, host: &Host<'_>, current: &ApplicationOffer) -> bool {
        // A node with an older definition could not open the volume.
        host.node.alive && self.is_fit(host) && host.offer.serial >= current.serial
    }

    /// The node to which an application should move, and whether a better one has not installed it
    /// yet. See [`protocol::metadata::Operation::GetDestination`].
    pub(crate) fn destination(
        &self,
        name: &str,
        pending: &[String],
        failed_nodes: &[NodeKey],
    ) -> (Option<NodeKey>, bool) {
        let hosts = self.hosts(name);
        let offers = hosts.iter().map(|host| host.offer);
        let Some(newest) = offers.max_by_key(|offer| offer.serial) else {
            return (None, false);
        };
        let mut schedule = self.current_schedule.clone();
        schedule.retain(|other, _| !pending.contains(other));
        let rank = |host: &Host<'_>| self.rank(host, &schedule);
        let best = hosts
            .iter()
            .filter(|host| self.can_take_over(host, newest))
            .min_by_key(|host| (rank(host), !self.is_assigned(host), host.node.key));
        // The offer of any node after its download.
        let offer = &ApplicationOffer {
            is_fit: true,
            ..newest.clone()
        };
        let awaits_download = self.nodes.iter().any(|&(node, all)| {
            let host = Host { node, all, offer };
            all.offer(name).is_none_or(|old| old.serial < newest.serial)
                && !failed_nodes.contains(&node.key)
                && self.can_take_over(&host, newest)
                && best.is_none_or(|best| rank(&host) < rank(best))
        });
        let other = best.filter(|host| !self.is_assigned(host));
        (other.map(|host| host.node.key), awaits_download)
    }

    /// The state of each application, without its last failover.
    pub(crate) fn status(&self, name_of: impl Fn(&NodeKey) -> String) -> Vec<ApplicationStatus> {
        // The same for all applications of which a node is a standby.
        let mut used_mb = BTreeMap::new();
        let status = |name: &str| {
            let hosts = self.hosts(name);
            let alive = || hosts.iter().filter(|host| host.node.alive);
            let newest = hosts.iter().map(|host| host.offer.serial).max();
            let runs = |host: &&Host<'_>| self.is_assigned(host) || self.is_handing_over(host);
            let standbys = alive().filter(|host| !runs(host) && Some(host.offer.serial) == newest);
            let running = alive().find(runs);
            ApplicationStatus {
                name: name.into(),
                node: self
                    .current_schedule
                    .get(name)
                    .and_then(BTreeSet::first)
                    .or(running.map(|host| &host.node.key))
                    .map(&name_of),
                is_serving: running.is_some_and(|host| host.offer.activity == Activity::Serving),
                serial: running.map_or(0, |host| host.offer.serial),
                standbys: standbys
                    .map(|host| {
                        let sum = || host.used_mb(self.current_schedule);
                        let used_mb = *used_mb.entry(host.node.key).or_insert_with(sum);
                        (name_of(&host.node.key), host.fits_beside(used_mb))
                    })
                    .collect(),
                last_failover: None,
            }
        };
        self.names().into_iter().map(status).collect()
    }

    fn names(&self) -> BTreeSet<&'a str> {
        let offers = self.nodes.iter().flat_map(|(_, all)| &all.offers);
        offers.map(|offer| offer.name.as_str()).collect()
    }

    fn hosts(&self, name: &str) -> Vec<Host<'a>> {
        let host = |&(node, all): &(&'a Node, &'a LocalApplications)| {
            Some(Host {
                node,
                all,
                offer: all.offer(name)?,
            })
        };
        self.nodes.iter().filter_map(host).collect()
    }

    fn is_assigned(&self, host: &Host<'_>) -> bool {
        self.current_schedule
            .get(&host.offer.name)
            .is_some_and(|nodes| nodes.contains(&host.node.key))
    }

    /// Whether the node still serves an unassigned application, while it flushes the volume.
    fn is_handing_over(&self, host: &Host<'_>) -> bool {
        let nodes = self.current_schedule.get(&host.offer.name);
        host.offer.activity == Activity::Serving && nodes.is_some_and(BTreeSet::is_empty)
    }

    fn is_fit(&self, host: &Host<'_>) -> bool {
        let leaving = self.rolling.and_then(|rolling| rolling.now);
        host.offer.is_fit && !host.node.draining && Some(host.node.key) != leaving
    }
}

#[cfg(test)]
mod tests;
