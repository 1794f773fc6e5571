//! Checks that `status` tells the truth. An operator asks random nodes, the production code turns
//! each report into a verdict, and the simulator compares that with its own knowledge.
//!
//! - `timeline`, `observation`, `sentences`: what was the case, and what `status` has said
//! - `promises`: the statements that something works, or would survive the loss of a zone
//! - `objects`: the same for blocks, which needs the whole history
//! - `summary`, `findings`: the statements that something is wrong; their details are in `nodes`,
//!   `partitions`, `voters` and `damage`
//! - `advice`: the nodes that the remedies name
//! - `stall`, `calm`: the exact verdicts on a stalled node, and after the faults

mod advice;
mod calm;
mod damage;
mod findings;
mod nodes;
mod objects;
mod observation;
mod partitions;
mod promises;
mod sentences;
mod stall;
mod summary;
mod timeline;
mod voters;

use crate::checks::eventually;
use crate::node::Node;
use crate::setup::text;
use crate::workload::Workloads;
use crate::world::{now, world};
use crate::{bus, event, random};
use metadata_raft::raft_id_of;
use metadata_raft::simulation::replica;
use observation::{Observation, replica_sets};
use protocol::block::{BlockAnswer, BlockCall, Blocks, scope};
use protocol::health::Safety;
use protocol::metadata::{HEALTH_TIMEOUT_MS, request};
use runtime::Client;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use store_commands::offline::{cluster_status, single_node_status};
use timeline::Timeline;
use tokio::time::timeout;

/// The time limit of the command.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(HEALTH_TIMEOUT_MS + 1_000);
/// A leader counts a voter for this long after its last response.
const VOTER_STALENESS: Duration = Duration::from_secs(3);
/// How long after a fault a node may still fail to respond in time, because of queued data and new
/// connections.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// A node is stalled after it has accepted nothing for this long.
const STALL_TIME: Duration = Duration::from_secs(90);
/// Nodes that differ are undecided for three minutes, and are compared twice a minute.
const CALM_TIMEOUT: Duration = Duration::from_secs(4 * 60);
/// A store notices within this time that one of its files was removed.
const RECOUNT_TIME: Duration = Duration::from_secs(9 * 60);

/// Asks for the status, and checks the answers.
#[derive(Default)]
pub struct Oracle {
    timeline: Rc<Timeline>,
    /// See [`Observation::ready_at`].
    ready_at: Cell<Duration>,
    /// See [`Observation::stalled`].
    stalled: Cell<Option<&'static Node>>,
    /// The index in shard 0 at which the setup was complete.
    ready_index: Cell<u64>,
    block_promises: RefCell<Vec<objects::Promise>>,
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
        self.ready_at.set(now());
        self.ready_index.set(self.timeline.record().committed(0));
        if random::chance(80) {
            let oracle = self.clone();
            workloads.repeat(async move || {
                let node = oracle.next_node().await;
                let _ = oracle.observe(node).await;
            });
        }
    }

    /// Waits for a while, and returns any member. Returns early with a member that is applying the
    /// registry's entries from the setup, because that is over within moments.
    async fn next_node(&self) -> &'static Node {
        let applied = |node: &Node| replica(raft_id_of(&node.key), 0).map_or(0, |one| one.applied);
        let end = now() + random::duration(1..=2_500);
        let mut replaying = world().members();
        replaying
            .retain(|node| node.shape.capacity_bytes > 0 && applied(node) < self.ready_index.get());
        let before = Vec::from_iter(replaying.into_iter().map(|node| (node, applied(node))));
        while now() < end && !before.is_empty() {
            random::sleep(1..=20).await;
            if let Some((node, _)) = before.iter().find(|(node, index)| applied(node) > *index) {
                return node;
            }
        }
        tokio::time::sleep(end.saturating_sub(now())).await;
        world().any_node()
    }

    /// After the cluster has healed: each node gives the exact verdict, and no promise about blocks
    /// was false.
    pub async fn finish(&self) {
        stall::check(self).await;
        let victim = world().nodes()[world().shape.victim];
        let limit = match world().knowledge.damaged_blocks(victim).is_empty() {
            true => CALM_TIMEOUT,
            false => CALM_TIMEOUT + RECOUNT_TIME,
        };
        for node in world().members() {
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
        let report = timeout(COMMAND_TIMEOUT, asked.ask(request::Safety)).await;
        let report = report.map_err(text)?.map_err(text)?;
        let roster = report.health.roster.as_ref();
        let is_clustered = roster.is_some_and(|roster| roster.members().count() > 1);
        let status = match is_clustered {
            true if asked.is_member() => cluster_status(&report),
            false if world().nodes().len() == 1 => {
                let status = timeout(COMMAND_TIMEOUT, standalone_status(asked, &report)).await;
                status.map_err(text)??
            }
            _ => return Err(format!("{asked} is joining or leaving")),
        };
        self.timeline.record();
        let during = self.timeline.since(start);
        let seen = Observation {
            asked,
            status,
            sets: replica_sets(&report),
            report,
            timeline: self.timeline.clone(),
            during,
            recent: self.timeline.before(start, VOTER_STALENESS),
            lately: self.timeline.before(start, RECOVERY_TIME),
            ready_at: self.ready_at.get(),
            stalled: self.stalled.get(),
        };
        event!("{}", seen.describe());
        findings::check(&seen);
        if seen.findings().map(|one| one.kind).eq(["members-outdated"]) {
            return Err(format!("{asked} gives no verdict yet"));
        }
        if is_clustered {
            promises::check(&seen);
            nodes::check(&seen);
            partitions::check(&seen);
            summary::check(&seen);
            let promise = objects::Promise::of(&seen, logical_start);
            self.block_promises.borrow_mut().extend(promise);
        } else if seen.was_always_full(asked) && !seen.reports("disk-full", asked) {
            seen.refute("the disk is full");
        }
        Ok(seen)
    }
}

/// A standalone node also asks its store.
async fn standalone_status(node: &'static Node, report: &Safety) -> Result<Value, String> {
    let socket = bus::connect(node, "console", None, "block-store", scope::ROOM).await;
    let client = Client::<Blocks>::new(socket.map_err(text)?.into()).map_err(text)?;
    match client.call(&BlockCall::Usage, &[]).await.map_err(text)?.0 {
        Ok(BlockAnswer::Usage(usage)) => Ok(single_node_status(&node.name, usage, report)),
        other => Err(format!("{other:?}")),
    }
}
