//! The state of the cluster: this node's report, the reports of the other nodes, and the comparison
//! of all reports. The result is raw data; the `console` service derives advice for the operator
//! from it.
//!
//! - [`backlog`] sums the copies that are pending between nodes.
//! - [`comparison`] decides over several rounds which nodes have all remaining blocks.
//! - [`placement`] determines which nodes should have each partition.
//! - [`shards`] determines the leader and the voters of each shard.
//! - Peers must report within [`PEER_TIMEOUT`]. The last report of a node is kept, and shown while
//!   the node does not respond.
//! - If the block tallies keep differing, this node's block-store starts an audit. This refills a
//!   replaced disk.

use crate::block_store;
use crate::cluster::block_layout;
use crate::cluster::damage::{self, DamageSearch};
use crate::cluster::disk_rollback::RollbackDetector;
use crate::garbage::sweep::{self, Sweep};
use crate::proposer::Proposer;
use backlog::{Report, Reports, SilentMembers, SlowVoters};
use comparison::{Comparison, History, HolderState};
use futures_util::future::join_all;
use metadata_raft::{Group, Members, PeerLinkError, raft_id_of};
use protocol::backlog::{NodeBacklog, StoreBacklog};
use protocol::block::{BlockAnswer, BlockCall, Blocks, Usage};
use protocol::cluster::{NODE_NAME_BYTES_MAX, NODES_MAX, NodeEntry, NodeKey, Roster};
use protocol::damage::Damage;
use protocol::health::{
    BlockPlacement, Health, LastReport, Layout, NodeHealth, NodeReport, Safety, ShardHealth,
    ShardReport,
};
use protocol::inventory::{Inventory, Received};
use protocol::membership::Member;
use protocol::message;
use protocol::message::Message;
use protocol::metadata::HEALTH_TIMEOUT_MS;
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::placement::PARTITIONS;
use protocol::release;
use runtime::{Bus, Link};
use shards::{voters_in, wanted_voters};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use placement::ReplicaMap;

mod backlog;
mod comparison;
mod placement;
mod shards;
#[cfg(test)]
mod tests;

/// The timeout for the report of another node.
const PEER_TIMEOUT: Duration = Duration::from_millis(HEALTH_TIMEOUT_MS);
/// The timeout for this node's own block-store. It is shorter, so that the asking node receives at
/// least the rest of the report.
const BLOCKS_TIMEOUT: Duration = Duration::from_millis(HEALTH_TIMEOUT_MS / 2);
/// The maximum length of a block-store's error message in a report, in bytes.
const REASON_BYTES_MAX: usize = 1_024;
/// How long to keep polling the other nodes while it is unclear which of them have all blocks.
const RETRY_TIMEOUT: Duration = Duration::from_millis(600);
/// The pause between such polls, which lets in-flight copies arrive.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The interval at which the other nodes are polled in the background.
const POLL_INTERVAL_MS: u64 = sweep::SHARED_INTERVAL_MS;
/// The offset of the background poll from the start of the cluster-wide sweep. By then, each node
/// has removed the garbage that the others have reported.
const POLL_OFFSET_MS: u64 = sweep::SHARED_INTERVAL_MS * 5 / 6;

/// Collects and compares the reports.
pub(crate) struct HealthMonitor {
    proposer: Rc<Proposer>,
    blocks: Link<Blocks>,
    sweep: Rc<Sweep>,
    rollback: Rc<RollbackDetector>,
    bus: Bus,
    pub(crate) damage: DamageSearch,
    /// The last report of each node, and its time.
    last_reports: RefCell<BTreeMap<NodeKey, (Instant, LastReport)>>,
    history: RefCell<History>,
    slow_voters: RefCell<SlowVoters>,
    silent_members: RefCell<SilentMembers>,
    /// Whether this node's blocks differed from the others' at the last comparison.
    was_divergent: Cell<bool>,
}

/// The result of asking all members.
#[derive(Default)]
struct Answers {
    reports: Reports,
    /// The reason for each member that has not responded, and for each former member that still
    /// stores blocks or votes.
    unreachable: BTreeMap<NodeKey, Message>,
    /// The damage that other nodes have reported.
    damage: Damage,
}

impl Answers {
    /// Lists those of these nodes that were not asked.
    fn add_former_members(&mut self, keys: impl Iterator<Item = NodeKey>) {
        for key in keys.filter(|key| !self.reports.contains_key(key)) {
            let reason = self.unreachable.entry(key);
            reason.or_insert_with(|| message!("former-member", "it is no longer a member"));
        }
    }

    fn shards(&self, wanted: u8) -> Vec<ShardReport> {
        let parts = self.reports.iter();
        let parts = parts.map(|(key, one)| (raft_id_of(key), one.health.shards.as_slice()));
        shards::combine(&parts.collect::<Vec<_>>(), wanted)
    }
}

impl HealthMonitor {
    pub(crate) fn new(
        proposer: Rc<Proposer>,
        blocks: Link<Blocks>,
        sweep: Rc<Sweep>,
        rollback: Rc<RollbackDetector>,
        bus: Bus,
        damage: DamageSearch,
    ) -> Self {
        Self {
            proposer,
            blocks,
            sweep,
            rollback,
            bus,
            damage,
            slow_voters: RefCell::default(),
            silent_members: RefCell::default(),
            last_reports: RefCell::default(),
            history: RefCell::default(),
            was_divergent: Cell::new(false),
        }
    }

    /// Asks the other nodes at regular intervals, until the service ends.
    pub(crate) async fn run(&self) {
        loop {
            let phase_ms = self.proposer.now_ms() % POLL_INTERVAL_MS;
            let wait_ms = (POLL_INTERVAL_MS + POLL_OFFSET_MS - phase_ms) % POLL_INTERVAL_MS;
            sleep(Duration::from_millis(wait_ms.max(1_000))).await;
            if self.proposer.is_alone() {
                continue;
            }
            let health = self.poll_until_decided().await.health;
            let differs = needs_audit(&health, self.proposer.store().raft_id());
            // Audit only after two consecutive mismatches, because in-flight copies also cause one.
            if self.was_divergent.replace(differs) && differs {
                let _ = timeout(BLOCKS_TIMEOUT, self.blocks.repeat(&BlockCall::Audit)).await;
            }
        }
    }

    /// Records which members are running, according to gossip.
    pub(crate) fn record_gossip(&self, members: &[Member]) {
        let states = members.iter().map(|member| (member.key, member.state));
        self.silent_members.borrow_mut().record_gossip(states);
    }

    /// The other nodes whose disk was full at their last report.
    pub(crate) fn full_nodes(&self) -> BTreeSet<u64> {
        let own = self.proposer.store().raft_id();
        let last_reports = self.last_reports.borrow();
        let is_full = |last: &LastReport| matches!(&last.usage, Ok(usage) if usage.free_bytes == 0);
        let full = last_reports.iter().filter(|(_, (_, last))| is_full(last));
        let full = full.map(|(key, _)| raft_id_of(key));
        full.filter(|raft_id| *raft_id != own).collect()
    }

    /// Whether another node could take over leadership of a shard from this node, whose disk is
    /// full. Also true if that is unknown because a leader or membership change is in progress.
    pub(crate) fn can_hand_over(&self, group: &Group, full_nodes: &BTreeSet<u64>) -> bool {
        let own = self.proposer.store().raft_id();
        group
            .members()
            .is_none_or(|members| has_successor(&members, own, full_nodes))
    }

    /// See [`PeersCall::Health`].
    pub(crate) async fn local_health(&self, with_layout: bool) -> NodeHealth {
        let blocks = match timeout(BLOCKS_TIMEOUT, self.ask_blocks()).await {
            Ok(answered) => answered,
            Err(_) => Err("its block-store is not responding".into()),
        };
        NodeHealth {
            blocks,
            shards: self.local_shards(),
            sealing: self.bus.sealing(),
            older_disk: self.sweep.is_rolled_back() || self.rollback.is_rolled_back(),
            layout: self.placement_if(with_layout).map(|one| one.placed),
        }
    }

    fn placement_if(&self, is_wanted: bool) -> Option<ReplicaMap> {
        let layout = (is_wanted && self.is_registry_current()).then(|| self.applied_layout())??;
        Some(ReplicaMap::of(&layout))
    }

    fn local_shards(&self) -> Vec<ShardHealth> {
        let groups = self.proposer.groups().iter();
        groups.map(|group| shard_health(group)).collect()
    }

    /// See [`PeersCall::Safety`].
    pub(crate) async fn local_safety(
        &self,
        with_layout: bool,
    ) -> (NodeHealth, NodeBacklog, Damage) {
        let ((health, backlog), damage) =
            tokio::join!(self.health_and_backlog(with_layout), self.damage.recent());
        (health, backlog, damage)
    }

    async fn health_and_backlog(&self, with_layout: bool) -> (NodeHealth, NodeBacklog) {
        let store = timeout(BLOCKS_TIMEOUT, self.ask_backlog());
        let (mut health, store) = tokio::join!(self.local_health(false), store);
        // Read together with the progress, because this node may have stepped down meanwhile.
        health.shards = self.local_shards();
        let placement = self.placement_if(with_layout);
        let (placed, moving) = placement.map(|one| (one.placed, one.moving)).unzip();
        health.layout = placed;
        let groups = self.proposer.groups().iter();
        let backlog = NodeBacklog {
            moving: moving.flatten(),
            store: store.ok().flatten(),
            shards: groups.filter_map(|group| group.log_progress()).collect(),
        };
        (health, backlog)
    }

    async fn ask_backlog(&self) -> Option<StoreBacklog> {
        match block_store::ask(&self.blocks, &BlockCall::Backlog).await {
            Ok(BlockAnswer::Backlog(backlog)) => Some(backlog),
            _ => None,
        }
    }

    async fn ask_blocks(&self) -> Result<(Usage, Inventory), String> {
        let usage = block_store::usage(&self.blocks).await?;
        match block_store::ask(&self.blocks, &BlockCall::Inventory).await? {
            BlockAnswer::Inventory(inventory) => Ok((usage, inventory)),
            _ => Err(block_store::UNEXPECTED_RESPONSE.into()),
        }
    }

    /// A node that has just joined replays old rosters, but has received a recent one on admission.
    fn newest_roster(&self) -> Option<Roster> {
        let applied = metadata_state::roster(self.proposer.registry().rows());
        let received = self.proposer.roster().borrow().clone();
        let rosters = received.into_iter().chain(applied.ok().flatten());
        rosters.max_by_key(|roster| roster.version)
    }

    /// The layout of blocks that this node has applied. `None` while it replays all earlier
    /// layouts, the first of which has one copy.
    fn applied_layout(&self) -> Option<metadata_state::Layout> {
        let layout = metadata_state::layout(self.proposer.registry().rows());
        let is_replaying = self.proposer.registry().is_replaying() && !self.proposer.is_alone();
        layout.ok()?.filter(|_| !is_replaying)
    }

    /// False if the leader or gossip has shown a change that this node has not applied.
    fn is_registry_current(&self) -> bool {
        let registry = self.proposer.registry();
        let Ok(Some(applied)) = metadata_state::roster(registry.rows()) else {
            return false;
        };
        let received = self.proposer.roster().borrow();
        let has_newer = (received.as_ref()).is_some_and(|one| one.version > applied.version);
        !has_newer && !registry.lacks_committed_entries()
    }

    /// See [`protocol::metadata::Operation::Safety`].
    pub(crate) async fn cluster_report(&self) -> Safety {
        let (mut safety, own) = tokio::join!(self.poll_until_decided(), self.damage.current());
        let others = std::mem::replace(&mut safety.damage, own);
        damage::merge(&mut safety.damage, others);
        safety.health.unreadable = safety.damage.blocks;
        safety
    }

    /// Compares the nodes until it is clear which of them have all blocks, or until
    /// [`RETRY_TIMEOUT`] is over.
    async fn poll_until_decided(&self) -> Safety {
        let began = Instant::now();
        loop {
            let safety = self.poll().await;
            let layout = safety.health.layout.iter();
            let mut undecided = layout.flat_map(|layout| &layout.undecided);
            if undecided.all(Vec::is_empty) || began.elapsed() >= RETRY_TIMEOUT {
                return safety;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Asks every node once. The result includes only the damage that other nodes report.
    pub(crate) async fn poll(&self) -> Safety {
        // Read at one instant: a later layout can have members that this roster lacks.
        let (roster, applied_layout) = (self.newest_roster(), self.applied_layout());
        let own_layout = (applied_layout.as_ref()).filter(|_| self.is_registry_current());
        let mut answers = self.ask_all(roster.as_ref(), own_layout.is_none()).await;
        let placement = match own_layout {
            Some(layout) => Some(ReplicaMap::of(layout)),
            None => ReplicaMap::reported(roster.as_ref(), &answers.reports)
                .or_else(|| applied_layout.as_ref().map(ReplicaMap::of)),
        };
        let placed = placement.as_ref().map(|one| &one.placed);
        let shards = answers.shards(wanted_voters(roster.as_ref(), placed));
        let holders = placed.iter().flat_map(|one| &one.holders);
        answers.add_former_members(holders.map(|holder| holder.key));
        answers.add_former_members(voters_in(roster.as_ref(), &shards));
        self.remember(&answers);
        let quorums = placement.as_ref().map(ReplicaMap::quorums);
        let compared = placement.map(|placement| {
            let compared = self.compare(roster.as_ref(), &placement, &answers.reports);
            (placement.placed, compared)
        });
        let mut health = self.assemble(roster, compared, shards, &answers);
        let slow_voters = &mut self.slow_voters.borrow_mut();
        let mut backlog = backlog::combine(&health, &answers.reports, slow_voters, Instant::now());
        if let (Some(layout), Some(own_layout)) = (&mut health.layout, own_layout) {
            layout.impossible = block_layout::validation_error(own_layout);
        }
        backlog.quorums = quorums.unwrap_or_default();
        Safety {
            health,
            backlog,
            damage: answers.damage,
            offline_reasons: answers.unreachable.into_iter().collect(),
            in_volume_reserve: Vec::new(),
        }
    }

    async fn ask_all(&self, roster: Option<&Roster>, with_layout: bool) -> Answers {
        let own = self.proposer.store().raft_id();
        let members = roster.into_iter().flat_map(Roster::members);
        let asked = members.map(|node| async move {
            if raft_id_of(&node.key) != own {
                return (node.key, self.ask(node, with_layout).await);
            }
            let (health, backlog) = self.health_and_backlog(false).await;
            let backlog = Some(backlog);
            (
                node.key,
                Ok((Report { health, backlog }, Damage::default())),
            )
        });
        let mut answers = Answers::default();
        for (key, answer) in join_all(asked).await {
            match answer {
                Ok((report, found)) => {
                    answers.reports.insert(key, report);
                    damage::merge(&mut answers.damage, found);
                }
                Err(why) => drop(answers.unreachable.insert(key, why)),
            }
        }
        answers
    }

    async fn ask(&self, node: &NodeEntry, layout: bool) -> Result<(Report, Damage), Message> {
        let links = self.proposer.peer_links();
        let call = match self
            .proposer
            .peer_supports(raft_id_of(&node.key), release::V0_3)
        {
            true => PeersCall::Safety { layout },
            false => PeersCall::Health { layout },
        };
        let (health, backlog, found) = match links.call(&node.name, &call, PEER_TIMEOUT).await {
            Ok(PeersAnswer::Health(health)) => (health, None, Damage::default()),
            Ok(PeersAnswer::Safety(answer)) => (answer.0, Some(answer.1), answer.2),
            Ok(PeersAnswer::Refused(why)) => return Err(why.into()),
            Ok(_) => return Err("unexpected response".into()),
            Err(PeerLinkError::NotSent(why) | PeerLinkError::Lost(why)) => return Err(why),
        };
        let shards = self.proposer.groups().len();
        let is_valid = is_bounded(&health, shards)
            && backlog.iter().all(|one| backlog::is_bounded(one, shards))
            && damage::is_bounded(&found.named);
        match is_valid {
            true => Ok((Report { health, backlog }, found)),
            false => Err("its report exceeds the size limits".into()),
        }
    }

    fn remember(&self, answers: &Answers) {
        let mut last_reports = self.last_reports.borrow_mut();
        last_reports.retain(|key, _| answers.unreachable.contains_key(key));
        for (key, report) in &answers.reports {
            last_reports.insert(*key, (Instant::now(), summarize(&report.health)));
        }
    }

    /// Compares the blocks of all holders.
    fn compare(
        &self,
        roster: Option<&Roster>,
        placement: &ReplicaMap,
        reports: &Reports,
    ) -> Comparison {
        let placed = &placement.placed;
        let holder_states = placed.holders.iter().map(|holder| {
            let name = roster.and_then(|roster| roster.entry(&holder.key));
            let mut pending = vec![0; PARTITIONS];
            for report in reports.values() {
                let counts = report.pending_for(name.map_or("", |node| &node.name));
                for (sum, count) in pending.iter_mut().zip(counts) {
                    *sum += u64::from(*count);
                }
            }
            let report = reports.get(&holder.key);
            HolderState {
                tallies: report.and_then(inventory).map_or(&[], |one| &one.tallies),
                pending,
                generation: report.map_or(0, Report::generation),
            }
        });
        let holder_states = Vec::from_iter(holder_states);
        // No comparison finds the loss of an only copy.
        if placement.has_single_copies() && holder_states.iter().all(|one| !one.tallies.is_empty())
        {
            let generations = holder_states.iter().map(|one| one.generation);
            self.damage.check_if_changed(generations.collect());
        }
        let (mut history, now) = (self.history.borrow_mut(), Instant::now());
        if reports.values().any(|report| report.health.older_disk) {
            history.forget();
        }
        let responding = reports.iter().filter(|(_, one)| one.health.blocks.is_ok());
        let responding = responding.map(|(key, one)| (*key, one.generation()));
        let has_hidden_writer = self.silent_members.borrow_mut().update(reports);
        let unreported = has_hidden_writer || reports.values().any(Report::has_unreported_backlog);
        history.record_members(now, responding.collect(), unreported);
        history.compare(now, placed, placement.current_replicas(), &holder_states)
    }

    fn assemble(
        &self,
        roster: Option<Roster>,
        compared: Option<(BlockPlacement, Comparison)>,
        shards: Vec<ShardReport>,
        Answers {
            reports,
            unreachable,
            ..
        }: &Answers,
    ) -> Health {
        let inventories = reports.values().filter_map(inventory);
        let received: Vec<Received> = inventories.map(|one| one.received).collect();
        let keys: BTreeSet<&NodeKey> = reports.keys().chain(unreachable.keys()).collect();
        let nodes = keys.into_iter().map(|key| {
            let missing_blocks = compared.as_ref().and_then(|(placed, compared)| {
                let mut holders = placed.holders.iter();
                let index = holders.position(|holder| holder.key == *key)?;
                compared.missing_blocks.get(index).copied()
            });
            let lacking_blocks = missing_blocks.flatten();
            NodeReport {
                key: *key,
                number: raft_id_of(key),
                said: self.last_report(key),
                silent: unreachable.get(key).map(Message::to_string),
                lacking_blocks,
                lacking_bytes: lacking_blocks.and_then(|blocks| estimate_bytes(blocks, &received)),
            }
        });
        Health {
            nodes: nodes.collect(),
            roster,
            shards,
            unreadable: 0,
            trouble: self.rollback.problem(),
            layout: compared.map(|(placed, compared)| Layout {
                placed,
                complete: compared.complete,
                undecided: compared.undecided,
                impossible: None,
            }),
        }
    }

    fn last_report(&self, key: &NodeKey) -> Option<LastReport> {
        let last_reports = self.last_reports.borrow();
        let (at, last) = last_reports.get(key)?;
        Some(LastReport {
            ago_ms: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
            ..last.clone()
        })
    }
}

/// A replica that has lost entries reports that it has applied nothing. Its leader still
/// remembers the entries that it once acknowledged.
fn shard_health(group: &Group) -> ShardHealth {
    let mut health = group.health();
    if group.lacks_lost_entries() {
        health.applied = 0;
    }
    health
}

fn inventory(report: &Report) -> Option<&Inventory> {
    let (_, inventory) = report.health.blocks.as_ref().ok()?;
    Some(inventory)
}

/// Extracts the displayed fields from a node's report.
fn summarize(health: &NodeHealth) -> LastReport {
    let inventory = health.blocks.as_ref().map(|(_, inventory)| inventory);
    LastReport {
        ago_ms: 0,
        usage: match &health.blocks {
            Ok((usage, _)) => Ok(*usage),
            Err(why) => Err(why.clone()),
        },
        received: inventory.map_or_else(|_| Received::default(), |one| one.received),
        scrubbed_ms: inventory.map_or(0, |one| one.scrubbed_ms),
        sealing: health.sealing,
        older_disk: health.older_disk,
    }
}

/// Whether a voter other than `own` can become the leader at once, and has space on its disk.
fn has_successor(members: &Members, own: u64, full: &BTreeSet<u64>) -> bool {
    let mut voters = members.voters.iter().flatten();
    voters.any(|raft_id| {
        *raft_id != own && members.caught_up.contains(raft_id) && !full.contains(raft_id)
    })
}

/// The approximate size of this many blocks, from the average size of the received copies.
fn estimate_bytes(blocks: u64, received: &[Received]) -> Option<u64> {
    let sum = |of: fn(&Received) -> u64| received.iter().map(of).fold(0, u64::saturating_add);
    let (count, bytes) = (sum(|one| one.blocks), sum(|one| one.bytes));
    let all = u128::from(blocks) * u128::from(bytes);
    let about = all.checked_div(u128::from(count))?;
    Some(u64::try_from(about).unwrap_or(u64::MAX))
}

/// Whether another node's report is within the size limits. This matters because the report is
/// cached and displayed.
fn is_bounded(health: &NodeHealth, shards: usize) -> bool {
    let is_node_list = |numbers: &Vec<u64>| numbers.len() <= NODES_MAX;
    let blocks = match &health.blocks {
        Ok((_, inventory)) => [0, PARTITIONS].contains(&inventory.tallies.len()),
        Err(why) => why.len() <= REASON_BYTES_MAX,
    };
    let layout = health.layout.iter().all(|layout| {
        let is_replica_set = |nodes: &Vec<u8>| {
            let node = |node: &u8| usize::from(*node) < layout.holders.len();
            nodes.len() <= NODES_MAX && nodes.iter().all(node)
        };
        layout.partitions.len() == PARTITIONS
            && layout.partitions.iter().all(is_replica_set)
            && layout.holders.len() <= NODES_MAX
            && layout
                .holders
                .iter()
                .all(|holder| holder.zone.len() <= NODE_NAME_BYTES_MAX)
    });
    blocks
        && layout
        && health.shards.len() <= shards
        && health
            .shards
            .iter()
            .all(|one| is_node_list(&one.voters) && one.current.iter().all(is_node_list))
}

/// Whether the node `own` lacks a complete copy of one of its partitions, or another reachable node
/// is missing blocks.
fn needs_audit(health: &Health, own: u64) -> bool {
    let lacks = |node: &NodeReport| node.silent.is_none() && node.lacking_blocks > Some(0);
    let mut others = health.nodes.iter().filter(|node| node.number != own);
    let differs = |layout: &Layout| {
        let mut holders = layout.placed.holders.iter();
        let Some(own) = holders.position(|holder| raft_id_of(&holder.key) == own) else {
            return false;
        };
        let has = |nodes: &[u8]| nodes.iter().any(|node| usize::from(*node) == own);
        let mut partitions = layout.placed.partitions.iter().zip(&layout.complete);
        partitions.any(|(homes, complete)| has(homes) && !has(complete))
    };
    others.any(lacks) || health.layout.as_ref().is_some_and(differs)
}
