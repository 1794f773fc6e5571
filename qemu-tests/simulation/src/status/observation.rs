//! One output of `status`, and what was the case meanwhile.
//!
//! The checks build on each other. Whether a node and its store have responded is compared with the
//! timeline in both directions, so the other checks may rely on it.

use super::sentences::{Finding, Names};
use super::timeline::{Timeline, Window, node_with};
use crate::node::Node;
use crate::world::{fail, now, world};
use protocol::block::{BlockId, Usage};
use protocol::cluster::{NodeEntry, Roster};
use protocol::health::{Holder, Safety};
use serde_json::Value;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

pub(super) struct Observation {
    pub(super) asked: &'static Node,
    pub(super) report: Box<Safety>,
    /// The field `cluster` of `status --json`; for a standalone node, its findings.
    pub(super) status: Value,
    /// See [`replica_sets`].
    pub(super) sets: Vec<(Vec<&'static Node>, usize)>,
    pub(super) timeline: Rc<Timeline>,
    /// While the command ran.
    pub(super) during: Window,
    /// The same, and [`super::VOTER_STALENESS`] before.
    pub(super) recent: Window,
    /// The same, and [`super::RECOVERY_TIME`] before.
    pub(super) lately: Window,
    /// When the setup was complete.
    pub(super) ready_at: Duration,
    /// A node that is known to be stalled.
    pub(super) stalled: Option<&'static Node>,
}

/// The distinct sets of nodes that the reported layout assigns to a partition, each with the number
/// of its partitions.
pub(super) fn replica_sets(report: &Safety) -> Vec<(Vec<&'static Node>, usize)> {
    let Some(layout) = &report.health.layout else {
        return Vec::new();
    };
    let mut counts = BTreeMap::<_, usize>::new();
    for set in &layout.placed.partitions {
        *counts.entry(set).or_default() += 1;
    }
    let node = |at: &u8| node_with(&layout.placed.holders[usize::from(*at)].key);
    let sets = counts.into_iter();
    Vec::from_iter(sets.map(|(set, count)| (set.iter().map(node).collect(), count)))
}

impl Observation {
    pub(super) fn summary(&self) -> &str {
        self.status["summary"].as_str().expect("a summary")
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = Finding<'_>> {
        let findings = self.status["findings"].as_array().expect("findings");
        findings.iter().map(Finding::of)
    }

    pub(super) fn reports(&self, kind: &str, node: &Node) -> bool {
        let mut findings = self.findings();
        findings.any(|finding| finding.kind == kind && finding.is_about(node))
    }

    /// The zones whose loss would cost `data` or `service`.
    pub(super) fn losses(&self, what: &str) -> Names {
        let zones = self.status["losses"][what].as_array().expect("zones");
        let zones = zones.iter().filter_map(Value::as_str);
        zones.map(String::from).collect()
    }

    /// The zones that alone have recent writes, each with the number of blocks and of bytes.
    pub(super) fn lags(&self) -> impl Iterator<Item = (String, u64, u64)> {
        let lags = self.status["in_one_zone"].as_array().expect("lags");
        lags.iter().map(|lag| {
            let number = |name: &str| lag[name].as_u64().expect("a number");
            let zone = lag["zone"].as_str().expect("a zone");
            (zone.into(), number("blocks"), number("bytes"))
        })
    }

    /// The zones whose loss `data` or `service` is said to survive.
    pub(super) fn survived(&self, what: &str) -> Names {
        let says_all = match what {
            "data" => self.promises_all_data(),
            _ => self.promises_all_service(),
        };
        let zones = world().members().into_iter().map(Node::zone);
        match (says_all, self.is_complete()) {
            _ if !self.knows_zones() => Names::new(),
            (true, _) => zones.collect(),
            (false, true) => &zones.collect::<Names>() - &self.losses(what),
            (false, false) => Names::new(),
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.status["losses"]["complete"] == true
    }

    fn promises_all_data(&self) -> bool {
        self.status["safe"] == true
            || self.summary().starts_with("No single failure would lose")
            || self.promises_all_service()
    }

    pub(super) fn promises_all_service(&self) -> bool {
        self.summary().starts_with("Any one zone may be lost")
    }

    /// False between the restart of a node in another zone and `layout assign`.
    pub(super) fn knows_zones(&self) -> bool {
        let health = &self.report.health;
        let holders = health.layout.iter().flat_map(|one| &one.placed.holders);
        let entries = health.roster.iter().flat_map(|one| &one.nodes);
        holders
            .map(|holder| (holder.key, &holder.zone))
            .chain(entries.map(|entry| (entry.key, &entry.zone)))
            .all(|(key, zone)| node_with(&key).zone() == *zone)
    }

    /// The members that the asked node knows.
    pub(super) fn members(&self) -> impl Iterator<Item = &NodeEntry> {
        self.report.health.roster.iter().flat_map(Roster::members)
    }

    pub(super) fn is_member(&self, node: &Node) -> bool {
        self.members().any(|entry| entry.key == node.key)
    }

    /// The node's place in the reported layout.
    pub(super) fn holder(&self, node: &Node) -> Option<&Holder> {
        let mut holders = self.report.health.layout.as_ref()?.placed.holders.iter();
        holders.find(|holder| holder.key == node.key)
    }

    pub(super) fn holders_of(&self, block: BlockId) -> Vec<&'static Node> {
        let Some(layout) = &self.report.health.layout else {
            return Vec::new();
        };
        let holders = layout.placed.partitions[usize::from(block.partition())].iter();
        Vec::from_iter(holders.map(|at| node_with(&layout.placed.holders[usize::from(*at)].key)))
    }

    pub(super) fn is_moving(&self) -> bool {
        let mut layout = self.report.health.layout.iter();
        layout.any(|layout| layout.placed.moving_since_ms.is_some())
    }

    pub(super) fn count_partitions(&self, holds: impl Fn(&[&'static Node]) -> bool) -> usize {
        let sets = self.sets.iter().filter(|(set, _)| holds(set));
        sets.map(|(_, count)| count).sum()
    }

    /// The sets in which an upload needs a majority, unless blocks are moving.
    pub(super) fn upload_sets(&self) -> Vec<Vec<&'static Node>> {
        let sets = self.sets.iter().map(|(set, _)| set.iter().copied());
        Vec::from_iter(sets.map(|set| set.filter(|node| self.is_member(node)).collect()))
    }

    /// Whether the node is shown as responding.
    pub(super) fn has_answered(&self, node: &Node) -> bool {
        let report = self.report.health.node(&node.key);
        report.is_some_and(|report| report.silent.is_none())
    }

    /// The last report of the node's store.
    pub(super) fn usage(&self, node: &Node) -> Option<&Usage> {
        let report = self.report.health.node(&node.key)?;
        report.said.as_ref()?.usage.as_ref().ok()
    }

    /// Whether the node and its store are shown as responding.
    pub(super) fn has_store(&self, node: &Node) -> bool {
        self.has_answered(node) && self.usage(node).is_some()
    }

    /// Whether the node has had a reason not to respond.
    pub(super) fn is_unreachable(&self, node: &Node) -> bool {
        !self.lately.is_connected(self.asked, node)
    }

    pub(super) fn was_ever_full(&self, node: &Node) -> bool {
        self.during.node_ever(node, |state| state.is_full())
    }

    pub(super) fn was_always_full(&self, node: &Node) -> bool {
        !self.during.node_ever(node, |state| !state.is_full())
    }

    pub(super) fn may_accept_blocks(&self, node: &Node) -> bool {
        self.has_store(node)
            && !self.was_always_full(node)
            && self.stalled.is_none_or(|one| one.index != node.index)
    }

    pub(super) fn may_refuse_blocks(&self, node: &Node) -> bool {
        !self.has_store(node) || self.was_ever_full(node) || self.reports("node-stalled", node)
    }

    /// The nodes whose data counts for a promise. "No single failure would lose data" must hold
    /// without the offline nodes.
    pub(super) fn keepers(&self) -> Vec<&'static Node> {
        let mut nodes = world().nodes();
        nodes.retain(|node| {
            self.has_answered(node) || !(self.promises_all_data() || node.is_gone())
        });
        nodes
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "status on {} from {:.3} to {:.3} s: {}. {} {} {:?}",
            self.asked,
            self.during.first().at.as_secs_f64(),
            now().as_secs_f64(),
            self.status["state"],
            self.summary(),
            self.status["losses"],
            Vec::from_iter(self.findings().map(|finding| finding.kind))
        )
    }

    pub(super) fn refute(&self, truth: impl std::fmt::Display) -> ! {
        fail(
            "status is true",
            format_args!("{truth}\n  {}", self.describe()),
        )
    }
}
