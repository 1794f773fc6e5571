//! Checks that `status` tells the truth. An operator asks random nodes, the production code turns
//! each report into a verdict, and the simulator compares that with its own knowledge.
//!
//! - `timeline`: what was the case, and when
//! - `promises`: the statements that something works, or would survive the loss of a zone
//! - `objects`: the same for blocks, which needs the whole history
//! - `findings`: the statements that something is wrong
//! - `calm`: the exact verdict after the faults

mod calm;
mod findings;
mod objects;
mod promises;
mod timeline;

use crate::checks::eventually;
use crate::node::Node;
use crate::setup::text;
use crate::workload::Workloads;
use crate::world::{fail, now, world};
use crate::{event, random};
use protocol::health::Safety;
use protocol::metadata::{HEALTH_TIMEOUT_MS, request};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use timeline::{Timeline, Window};

/// The time limit of the command.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(HEALTH_TIMEOUT_MS + 1_000);
/// A leader counts a voter for this long after its last response.
const VOTER_STALENESS: Duration = Duration::from_secs(3);
/// How long after a fault a node may still fail to respond in time, because of queued data and new
/// connections.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// Nodes that differ are undecided for three minutes, and are compared twice a minute.
const CALM_TIMEOUT: Duration = Duration::from_secs(4 * 60);
/// A store notices within this time that one of its files was removed.
const RECOUNT_TIME: Duration = Duration::from_secs(9 * 60);

/// Asks for the status, and checks the answers.
#[derive(Default)]
pub struct Oracle {
    timeline: Timeline,
    /// The index in shard 0 at which the setup was complete.
    ready_index: Cell<u64>,
    block_promises: RefCell<Vec<objects::Promise>>,
}

/// One output of `status`, and what was the case meanwhile.
struct Observation {
    asked: &'static Node,
    report: Box<Safety>,
    /// The field `cluster` of `status --json`.
    status: Value,
    /// While the command ran.
    during: Window,
    /// The same, and [`VOTER_STALENESS`] before.
    recent: Window,
    /// The same, and [`RECOVERY_TIME`] before.
    lately: Window,
    /// Whether some node was still applying the changes of the setup.
    replays_setup: bool,
}

impl Oracle {
    /// Starts to record the state of the nodes.
    pub fn start() -> Rc<Self> {
        let oracle = Rc::new(Self::default());
        let recorder = oracle.clone();
        tokio::task::spawn_local(async move { recorder.timeline.run().await });
        oracle
    }

    /// Asks random nodes while the workloads run. Some runs do not, because each question makes the
    /// node compare the blocks, which could hide a fault of the background comparison.
    pub fn watch(self: &Rc<Self>, workloads: &mut Workloads) {
        self.ready_index.set(self.timeline.record().committed(0));
        if random::chance(80) {
            let oracle = self.clone();
            workloads.repeat(async move || {
                random::sleep(1..=2_500).await;
                let _ = oracle.observe(world().any_node()).await;
            });
        }
    }

    /// After the cluster has healed: each node gives the exact verdict, and no promise about blocks
    /// was false.
    pub async fn finish(&self) {
        let members = world().members();
        let victim = world().nodes()[world().shape.victim];
        let limit = match world().knowledge.damaged_blocks(victim).is_empty() {
            true => CALM_TIMEOUT,
            false => CALM_TIMEOUT + RECOUNT_TIME,
        };
        for node in members.iter().filter(|_| members.len() > 1) {
            eventually("status raises no false alarm", limit, async || {
                calm::check(&self.observe(node).await?).await
            })
            .await;
        }
        objects::check(&self.block_promises.borrow());
    }

    /// Runs `status` on a node, and checks what can be checked at once.
    async fn observe(&self, asked: &'static Node) -> Result<Observation, String> {
        let (start, logical_start) = (self.timeline.record().at, world().history.tick());
        let report = tokio::time::timeout(COMMAND_TIMEOUT, asked.ask(request::Safety)).await;
        let report = report.map_err(text)?.map_err(text)?;
        let roster = report.health.roster.as_ref();
        if !asked.is_member() || roster.is_none_or(|roster| roster.members().count() < 2) {
            return Err(format!("{asked} is not in a cluster"));
        }
        self.timeline.record();
        let during = self.timeline.since(start);
        let ready = self.ready_index.get();
        let seen = Observation {
            asked,
            status: store_commands::offline::cluster_status(&report),
            report,
            replays_setup: during.ever(|sample| {
                let mut applied = sample.replicas(0).map(|(_, replica)| replica.applied);
                applied.any(|applied| (1..ready).contains(&applied))
            }),
            during,
            recent: self.timeline.before(start, VOTER_STALENESS),
            lately: self.timeline.before(start, RECOVERY_TIME),
        };
        event!("{}", seen.describe());
        promises::check(&seen);
        findings::check(&seen);
        let promise = objects::Promise::of(&seen, logical_start);
        self.block_promises.borrow_mut().extend(promise);
        Ok(seen)
    }
}

impl Observation {
    fn summary(&self) -> &str {
        self.status["summary"].as_str().expect("a summary")
    }

    fn findings(&self) -> &[Value] {
        self.status["findings"].as_array().expect("findings")
    }

    /// The zones whose loss would cost `data` or `service`.
    fn losses(&self, what: &str) -> BTreeSet<String> {
        let zones = self.status["losses"][what].as_array().expect("zones");
        let zones = zones.iter().filter_map(Value::as_str);
        zones.map(String::from).collect()
    }

    /// The zones whose loss `data` or `service` is said to survive.
    fn survived(&self, what: &str) -> BTreeSet<String> {
        let says_all = match what {
            "data" => self.promises_all_data(),
            _ => self.promises_all_service(),
        };
        let zones = world().members().into_iter().map(Node::zone);
        match (says_all, self.is_complete()) {
            _ if !self.knows_zones() => BTreeSet::new(),
            (true, _) => zones.collect(),
            (false, true) => &zones.collect::<BTreeSet<_>>() - &self.losses(what),
            (false, false) => BTreeSet::new(),
        }
    }

    fn is_complete(&self) -> bool {
        self.status["losses"]["complete"] == true
    }

    fn promises_all_data(&self) -> bool {
        self.status["safe"] == true
            || self.summary().starts_with("No single failure would lose")
            || self.promises_all_service()
    }

    fn promises_all_service(&self) -> bool {
        self.summary().starts_with("Any one zone may be lost")
    }

    /// False between the restart of a node in another zone and `layout assign`.
    fn knows_zones(&self) -> bool {
        let health = &self.report.health;
        let holders = health.layout.iter().flat_map(|one| &one.placed.holders);
        let entries = health.roster.iter().flat_map(|one| &one.nodes);
        holders
            .map(|holder| (holder.key, &holder.zone))
            .chain(entries.map(|entry| (entry.key, &entry.zone)))
            .all(|(key, zone)| timeline::node_with(&key).zone() == *zone)
    }

    /// Whether the node is shown as responding.
    fn has_answered(&self, node: &Node) -> bool {
        let report = self.report.health.node(&node.key);
        report.is_some_and(|report| report.silent.is_none())
    }

    /// The nodes whose data counts for a promise. "No single failure would lose data" must hold
    /// without the offline nodes.
    fn keepers(&self) -> Vec<&'static Node> {
        let mut nodes = world().nodes();
        nodes.retain(|node| {
            self.has_answered(node) || !(self.promises_all_data() || node.is_gone())
        });
        nodes
    }

    /// The distinct sets of nodes that the reported layout assigns to a partition.
    fn replica_sets(&self) -> Vec<Vec<&'static Node>> {
        let Some(layout) = &self.report.health.layout else {
            return Vec::new();
        };
        let node = |at: &u8| timeline::node_with(&layout.placed.holders[usize::from(*at)].key);
        let sets = BTreeSet::from_iter(&layout.placed.partitions).into_iter();
        sets.map(|set| set.iter().map(node).collect()).collect()
    }

    fn describe(&self) -> String {
        let kinds = self.findings().iter().map(findings::kind);
        format!(
            "status on {} from {:.3} to {:.3} s: {}. {} {} {:?}",
            self.asked,
            self.during.first().at.as_secs_f64(),
            now().as_secs_f64(),
            self.status["state"],
            self.summary(),
            self.status["losses"],
            Vec::from_iter(kinds)
        )
    }

    fn refute(&self, truth: impl std::fmt::Display) -> ! {
        fail(
            "status is true",
            format_args!("{truth}\n  {}", self.describe()),
        )
    }
}
