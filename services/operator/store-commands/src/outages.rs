//! What is offline for users, and what the loss of a zone would take offline.

mod coverage;
pub(crate) mod endpoints;
mod outage;
#[cfg(test)]
mod tests;

pub(crate) use outage::KINDS;

use crate::applications::crash_loops::CrashLoops;
use crate::safety::{self, Finding};
use crate::status::{self, Collected, Membership, finding_json};
use console::ReadOnlyConsole;
use coverage::{Coverage, Node};
use outage::{Cause, Feature, Outage};
use serde_json::Value;
use std::collections::BTreeSet;

/// The current outages, and the nodes from which those of a further loss are derived.
#[derive(Default)]
pub(crate) struct Outages {
    now: Vec<Outage>,
    nodes: Vec<Node>,
}

impl Outages {
    pub(crate) fn assess(
        console: &ReadOnlyConsole,
        collected: &Collected,
        reports: &endpoints::Reports,
        crash_loops: &CrashLoops,
    ) -> Self {
        let health = match &collected.membership {
            Membership::Excluded(_) => return Self::default(),
            Membership::Cluster(safety) => Some(&safety.health),
            _ => None,
        };
        let nodes = reports.nodes(&collected.node.members, health);
        let coverage = Coverage::new(&nodes, None);
        let mut now = Vec::from_iter(store(collected));
        let has_no_majority = now.iter().any(|one| one.cause == Cause::NoMajority);
        now.extend(coverage.outages());
        now.extend(applications(console, collected, &nodes, has_no_majority));
        for (name, node) in crash_loops.places() {
            let feature = Feature::Application(name.into());
            if now.iter().all(|one| one.feature != feature) {
                now.push(Outage::new(feature, Cause::CrashLoop, [node]));
            }
        }
        if has_no_majority {
            let stopped = coverage.users_of_the_store().into_iter();
            let stopped = Vec::from_iter(
                stopped.filter(|feature| now.iter().all(|one| one.feature != *feature)),
            );
            now.extend(
                stopped
                    .into_iter()
                    .map(|one| Outage::new(one, Cause::NoStore, [])),
            );
        }
        now.sort_by(|one, other| one.feature.cmp(&other.feature));
        Self { now, nodes }
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.now.iter().map(|one| one.finding(None)).collect()
    }

    /// The field `offline`.
    pub(crate) fn to_json(&self) -> Value {
        self.findings().iter().map(finding_json).collect()
    }

    /// The first paragraph of a report; empty if nothing is offline.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = status::lines(&self.findings());
        lines.retain(|line| !line.is_empty());
        lines.extend((!lines.is_empty()).then(String::new));
        lines
    }

    /// What else would stop without the nodes of `zone`, even if the store kept working. With a
    /// single zone, the answer is everything, and no setting helps.
    pub(crate) fn if_lost(&self, zone: &str) -> Vec<Finding> {
        if self.nodes.iter().all(|node| node.zone == zone) {
            return Vec::new();
        }
        let outages = Coverage::new(&self.nodes, Some(zone)).outages().into_iter();
        let further = outages.filter(|one| self.now.iter().all(|now| now.feature != one.feature));
        further.map(|one| one.finding(Some(zone))).collect()
    }

    /// [`Outages::if_lost`] for each zone.
    pub(crate) fn risks(&self) -> Vec<Finding> {
        let zones = BTreeSet::from_iter(self.nodes.iter().map(|node| &node.zone));
        zones
            .into_iter()
            .flat_map(|zone| self.if_lost(zone))
            .collect()
    }

    /// Whether the other zones provide all web sites, the console and the backups. `None` for one
    /// that the cluster does not have.
    pub(crate) fn provided_without(&self, zone: &str) -> [Option<bool>; 3] {
        let coverage = Coverage::new(&self.nodes, Some(zone));
        let (present, outages) = (coverage.users_of_the_store(), coverage.outages());
        [Feature::Sites, Feature::Console, Feature::Backups].map(|feature| {
            let mut stopped = outages.iter().map(|one| match &one.feature {
                Feature::Domain(_) => &Feature::Sites,
                other => other,
            });
            present
                .contains(&feature)
                .then(|| stopped.all(|one| *one != feature))
        })
    }

    /// A note for each public domain of a cluster that [`Outages::if_lost`] cannot assess.
    pub(crate) fn unknown_addresses(&self) -> Vec<Finding> {
        let domains = Coverage::new(&self.nodes, None)
            .unlocated_domains()
            .into_iter();
        domains
            .filter(|domain| self.nodes.len() > 1 && s3_wire::hosts::is_public(domain))
            .map(outage::unknown_address)
            .collect()
    }
}

fn store(collected: &Collected) -> Option<Outage> {
    let health = match &collected.membership {
        Membership::Cluster(safety) => &safety.health,
        Membership::Alone {
            disk: Ok((usage, _)),
            is_in_volume_reserve,
            ..
        } if usage.is_full() || *is_in_volume_reserve => {
            return Some(Outage::new(Feature::Uploads, Cause::Full, []));
        }
        _ => return None,
    };
    let is_silent = |number| {
        health
            .numbered(number)
            .is_none_or(|node| node.silent.is_some())
    };
    let lacks_majority =
        |voters: &[u64]| 2 * voters.iter().filter(|one| is_silent(**one)).count() >= voters.len();
    let leaderless = health.shards.iter().filter(|one| one.leader.is_none());
    // Every request needs the registry, which is shard 0.
    let (feature, cause) = match leaderless.min_by_key(|one| one.shard) {
        Some(one) if one.shard == 0 && lacks_majority(&one.voters) => {
            (Feature::S3, Cause::NoMajority)
        }
        Some(_) => (Feature::SomeObjects, Cause::NoLeader),
        None if safety::has_unreachable_partitions(health) => (Feature::SomeObjects, Cause::NoCopy),
        None if collected.assessment.uploads_fail => (Feature::Uploads, Cause::FewStores),
        None => return None,
    };
    let silent = health.nodes.iter().filter(|node| node.silent.is_some());
    let silent = silent.filter_map(|node| health.entry(&node.key));
    let silent = silent.filter(|entry| entry.standing == protocol::cluster::NodeStatus::Member);
    Some(Outage::new(
        feature,
        cause,
        silent.map(|entry| entry.name.as_str()),
    ))
}

/// The replicated applications come from this node's manifests, which need no majority.
fn applications(
    console: &ReadOnlyConsole,
    collected: &Collected,
    nodes: &[Node],
    has_no_majority: bool,
) -> Vec<Outage> {
    let feature = |name: &str| Feature::Application(name.into());
    let grants = console.grants();
    let (names, cause) = match has_no_majority {
        true => {
            let all = grants.policy.all().into_iter();
            let replicated = all.filter(|one| one.tree.is_some() && one.volume.is_some());
            (
                Vec::from_iter(replicated.map(|one| &one.name)),
                Cause::NoStore,
            )
        }
        false => {
            let all = collected.applications.places().into_iter();
            let down = all.filter(|(status, ..)| !status.is_serving);
            (
                down.map(|(status, ..)| &status.name).collect(),
                Cause::NotServing,
            )
        }
    };
    let is_stopped = |name: &str| {
        grants
            .policy
            .get(name)
            .is_some_and(|one| one.settings.contains_key("stopped"))
    };
    let replicated = names.into_iter().filter(|name| !is_stopped(name));
    let replicated = replicated.map(|name| Outage::new(feature(name), cause, []));

    let is_offline = |name| {
        nodes
            .iter()
            .any(|node| node.name == name && !node.is_online)
    };
    let local = collected
        .servers
        .started()
        .filter(|(_, node)| is_offline(*node));
    let local = local.map(|(name, node)| Outage::new(feature(name), Cause::LocalData, [node]));
    replicated.chain(local).collect()
}
