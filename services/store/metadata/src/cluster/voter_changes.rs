//! Carries out the steps that `voter_plan.rs` plans: the leader of each shard adds members, changes
//! the voters and hands over the leadership, one step at a time.
//!
//! If the process dies in the middle of a step, or loses the leadership, the next leader finds the
//! result of the step and continues from there.

use crate::cluster::voter_fitness::{AMPLE_FACTOR, Attempts, Fitness, Room};
use crate::cluster::voter_plan::{self, Node, ShardView, Step};
use crate::serving::service::Service;
use metadata_raft::Error;
use metadata_raft::{Group, Members, Peer, raft_id_of};
use metadata_state::Layout;
use protocol::cluster::{NodeEntry, NodeKey, Roster};
use protocol::health::BlockPlacement;
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval at which the leader checks for a next step.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A voter that does not respond for this long is replaced, if another node can take its place. A
/// restart is far shorter.
const VOTER_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// A learner that does not respond for this long is skipped, if another node can take its place.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two attempts to hand over the leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(30);
/// How long steps fail before the first warning. A joining node is unreachable for a moment.
const WARNING_DELAY: Duration = Duration::from_secs(10);
/// The interval at which failed steps are logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The half-life of the per-node call counts that locate a shard's traffic.
const DEMAND_HALF_LIFE: Duration = Duration::from_secs(5 * 60);
/// The timeout for a node to store the master keys.
const KEYS_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of one shard that is kept between checks.
#[derive(Default)]
struct ShardState {
    /// The members that do not respond, and when each stopped responding.
    unresponsive: BTreeMap<u64, Instant>,
    attempts: Attempts,
    /// The last attempt to hand over the leadership.
    transfer: Option<Instant>,
    /// While steps fail: when the next failure is logged.
    warn_at: Option<Instant>,
    /// The number of calls that arrived through each node. Decays with [`DEMAND_HALF_LIFE`].
    demand: BTreeMap<u64, f64>,
    /// When this node was first seen leading the shard.
    leader_since: Option<Instant>,
    /// Whether this node has led the shard since it was the only voter.
    was_sole_voter: bool,
}

impl ShardState {
    /// Adds the calls since the last check.
    fn count(&mut self, new_calls: BTreeMap<u64, u64>) {
        let decay = 0.5_f64.powf(CHECK_INTERVAL.as_secs_f64() / DEMAND_HALF_LIFE.as_secs_f64());
        for calls in self.demand.values_mut() {
            *calls *= decay;
        }
        for (raft_id, calls) in new_calls {
            *self.demand.entry(raft_id).or_default() += calls as f64;
        }
        self.demand.retain(|_, calls| *calls >= 0.5);
    }
}

/// The nodes that store blocks in the newest applied layout, and the number of copies of each
/// block.
pub(crate) struct StorageNodes {
    keys: BTreeSet<NodeKey>,
    /// The nodes that have partitions.
    with_share: BTreeSet<NodeKey>,
    copies: usize,
}

impl From<&Layout> for StorageNodes {
    fn from(layout: &Layout) -> Self {
        let newest = layout.newest();
        let storing = newest.roles.iter().filter(|role| role.capacity_bytes > 0);
        let keys = newest.roles.iter().map(|role| role.key);
        Self {
            keys: storing.map(|role| role.key).collect(),
            with_share: with_share(keys, &newest.partitions),
            copies: newest.copies.into(),
        }
    }
}

impl From<&BlockPlacement> for StorageNodes {
    fn from(placed: &BlockPlacement) -> Self {
        let storing = placed.holders.iter().filter(|holder| holder.stays);
        let keys = placed.holders.iter().map(|holder| holder.key);
        Self {
            keys: storing.map(|holder| holder.key).collect(),
            with_share: with_share(keys, &placed.partitions),
            copies: placed.copies.into(),
        }
    }
}

#[cfg(test)]
impl StorageNodes {
    /// For tests whose registry describes no cluster: all nodes with capacity, and up to three
    /// copies in distinct zones.
    fn all_of(roster: &Roster) -> Self {
        let storing = || roster.members().filter(|node| node.capacity_bytes > 0);
        let keys = BTreeSet::from_iter(storing().map(|node| node.key));
        let zones = BTreeSet::from_iter(storing().map(|node| &node.zone));
        Self {
            with_share: keys.clone(),
            keys,
            copies: zones.len().clamp(1, 3),
        }
    }
}

/// The keys whose index occurs in `partitions`.
fn with_share(keys: impl Iterator<Item = NodeKey>, partitions: &[Vec<u8>]) -> BTreeSet<NodeKey> {
    let is_used = |index: &u8| partitions.iter().any(|nodes| nodes.contains(index));
    let used = (0..=u8::MAX).zip(keys).filter(|(index, _)| is_used(index));
    used.map(|(_, key)| key).collect()
}

/// The nodes that may vote, and the wanted number of voters.
pub(crate) struct VoterCandidates {
    nodes: Vec<Node>,
    copies: usize,
}

impl VoterCandidates {
    /// Voters are chosen from the storage nodes, and their count is the replication factor. So a
    /// node that is being removed is no longer a voter once its blocks have moved, and can leave.
    /// Without a layout there are no candidates, and the voters stay.
    pub(crate) fn of(roster: &Roster, storage: Option<&StorageNodes>) -> Self {
        let node = |node: &NodeEntry| {
            let has_capacity = node.capacity_bytes > 0;
            let keeps = storage.is_some_and(|storage| storage.keys.contains(&node.key));
            Node {
                raft_id: raft_id_of(&node.key),
                zone: node.zone.clone(),
                has_capacity,
                may_vote: has_capacity && keeps,
                has_share: storage.is_some_and(|storage| storage.with_share.contains(&node.key)),
            }
        };
        Self {
            nodes: roster.members().map(node).collect(),
            copies: storage.map_or(1, |storage| storage.copies),
        }
    }

    /// The number of voters that each shard should have.
    pub(crate) fn count(&self) -> usize {
        voter_plan::wanted_count(&self.nodes, self.copies)
    }
}

/// Inputs shared by all shards during one check.
struct Plan {
    roster: Roster,
    wanted: VoterCandidates,
    /// Whether the registry lease guarantees a current roster. With a stale roster, a new node would
    /// lose its vote again, so only the leadership may move.
    is_current: bool,
    /// The estimated size of each shard.
    shard_bytes: BTreeMap<u16, u64>,
    /// See [`ShardView::avoided_leaders`].
    avoided_leaders: BTreeSet<u64>,
}

/// Carries out the steps on this node.
pub(crate) struct Executor {
    pub(crate) service: Rc<Service>,
}

impl Executor {
    /// Runs until the service ends. Returns early if no roster can arrive.
    pub(crate) async fn run(self) {
        let mut roster = self.service.proposer.roster().clone();
        // In a node without a cluster, no task sends a roster.
        if roster.wait_for(Option::is_some).await.is_err() {
            return;
        }
        let groups = self.service.proposer.groups();
        let mut states: Vec<ShardState> = groups.iter().map(|_| ShardState::default()).collect();
        loop {
            let known = roster.borrow_and_update().clone();
            if let Some(known) = known.filter(|_| !self.is_alone()) {
                // A full disk can keep this node from getting the lease.
                if self.service.registry_lease.is_held() || self.service.space.is_full() {
                    self.check_shards(known, &mut states).await;
                }
            } else if roster.changed().await.is_err() {
                return;
            }
            self.service.proposer.tick(CHECK_INTERVAL).await;
        }
    }

    async fn check_shards(&self, known: Roster, states: &mut [ShardState]) {
        let groups = self.service.proposer.groups();
        if !groups.iter().any(|group| group.is_leader()) {
            states.fill_with(ShardState::default);
            return;
        }
        // The known roster follows the registry with a delay. It could lack a node of the layout,
        // and the shard would drop a voter without waiting for its replacement.
        let applied = self.service.cluster.applied().ok().flatten();
        let storage = self.storage_nodes();
        #[cfg(test)]
        let storage = storage.or(applied.is_none().then(|| StorageNodes::all_of(&known)));
        let roster = applied.filter(|applied| applied.version > known.version);
        let roster = roster.unwrap_or(known);
        let plan = Plan {
            wanted: VoterCandidates::of(&roster, storage.as_ref()),
            avoided_leaders: self.avoided_leaders(),
            roster,
            is_current: self.service.registry_lease.is_held(),
            shard_bytes: self.shard_bytes().await,
        };
        let checks = groups.iter().zip(states);
        let checks = checks.map(|(group, state)| self.check_shard(group, &plan, state));
        futures_util::future::join_all(checks).await;
    }

    fn storage_nodes(&self) -> Option<StorageNodes> {
        let layout = metadata_state::layout(self.service.proposer.registry().rows());
        let layout = layout.unwrap_or_else(|error| {
            runtime::error!("cannot read the layout: {error}");
            None
        });
        layout.as_ref().map(StorageNodes::from)
    }

    /// Estimates the sizes of the shards, unless every node has ample room for the whole database.
    async fn shard_bytes(&self) -> BTreeMap<u16, u64> {
        let (proposer, node_space) = (&self.service.proposer, &self.service.node_space);
        let ample = proposer.store().state_bytes().saturating_mul(AMPLE_FACTOR);
        let is_tight = node_space
            .reports()
            .values()
            .any(|report| report.spare_bytes <= ample);
        let mut sizes = BTreeMap::new();
        for group in proposer.groups().iter().filter(|_| is_tight) {
            sizes.insert(group.number(), node_space.shard_bytes(group).await);
        }
        sizes
    }

    fn rate(&self, shard: u16, plan: &Plan, members: &Members, state: &mut ShardState) -> Fitness {
        let node_space = &self.service.node_space;
        let bytes = plan.shard_bytes.get(&shard).copied().unwrap_or(0);
        let down = node_space.down_since().keys().copied().collect();
        let mut fitness = state
            .attempts
            .rate(shard, bytes, members, &node_space.reports(), &down);
        if !self.service.proposer.all_support(release::V0_4) {
            // No replica can be discarded yet, so its removal would free no space.
            for room in fitness.rooms.values_mut() {
                *room = Room::Insufficient.min(*room);
            }
        }
        fitness
    }

    /// Whether a member of the group needs a snapshot because it has discarded its rows.
    fn has_discarded_member(&self, shard: u16, members: &Members) -> bool {
        let reports = self.service.node_space.reports();
        let mut reports = members.learners.iter().filter_map(|id| reports.get(id));
        reports.any(|report| report.discarded.contains(&shard))
    }

    /// Whether there is no other node.
    fn is_alone(&self) -> bool {
        let proposer = &self.service.proposer;
        proposer.is_alone() && proposer.others().is_empty()
    }

    async fn check_shard(&self, group: &Rc<Group>, plan: &Plan, state: &mut ShardState) {
        let Some(mut members) = group.members() else {
            if !group.is_leader() {
                *state = ShardState::default();
            }
            return;
        };
        if self.has_discarded_member(group.number(), &members) {
            // After a failure, the next check tries again.
            let _ = group.purge_first_entry().await;
        }
        apply_timeouts(&mut members, state, &self.service.node_space.down_since());
        let fitness = self.rate(group.number(), plan, &members, state);
        // A node that has lost its Raft state is treated as if it did not belong to the cluster,
        // until it has left the group. After that, it is a new node.
        let lost = group.members_with_lost_promises();
        members = members.without(&lost);
        let nodes = plan.wanted.nodes.iter();
        let nodes: Vec<Node> = nodes
            .filter(|node| !lost.contains(&node.raft_id))
            .cloned()
            .collect();
        state.count(group.take_demand());
        let leader_since = *state.leader_since.get_or_insert_with(Instant::now);
        state.was_sole_voter |= members.voters.iter().map(BTreeSet::len).eq([1]);
        let rounded = |(raft_id, calls): (&u64, &f64)| (*raft_id, calls.round() as u64);
        let demand = state.demand.iter().map(rounded).collect();
        let view = ShardView {
            shard: group.number(),
            leader: self.service.proposer.store().raft_id(),
            nodes: &nodes,
            copies: plan.wanted.copies,
            members: &members,
            fitness: &fitness,
            avoided_leaders: &plan.avoided_leaders,
            demand: &demand,
            // A new leader does not know yet where the shard's traffic comes from.
            is_demand_known: state.was_sole_voter || leader_since.elapsed() >= DEMAND_HALF_LIFE,
        };
        let step = match (plan.is_current, members.voters.last()) {
            (false, Some(voters)) => voter_plan::transfer(&view, voters),
            _ => voter_plan::next(&view),
        };
        let Some(step) = step else { return };
        match self.execute(group, &plan.roster, &step, state).await {
            Ok(()) | Err(Error::NotLeader { .. }) => state.warn_at = None,
            Err(error) => {
                let now = Instant::now();
                if now >= *state.warn_at.get_or_insert(now + WARNING_DELAY) {
                    let shard = group.number();
                    runtime::warn!("shard {shard}: {step:?} failed, retrying: {error}");
                    state.warn_at = Some(now + WARNING_INTERVAL);
                }
            }
        }
    }

    /// The nodes that should not lead, as far as this node knows: nodes that are being drained or
    /// are about to restart, and nodes that can accept no write because their disk is full.
    fn avoided_leaders(&self) -> BTreeSet<u64> {
        let proposer = &self.service.proposer;
        let stored = metadata_state::schedule(proposer.registry().rows());
        let keys = stored.map_or_else(|_| BTreeSet::new(), |stored| stored.excluded_leaders());
        let mut avoided_leaders = self.service.full_nodes();
        if self.service.space.is_full() {
            avoided_leaders.insert(proposer.store().raft_id());
        }
        avoided_leaders.extend(keys.iter().map(raft_id_of));
        avoided_leaders
    }

    async fn execute(
        &self,
        group: &Group,
        roster: &Roster,
        step: &Step,
        state: &mut ShardState,
    ) -> Result<(), Error> {
        let shard = group.number();
        match step {
            Step::AddLearner(raft_id) => {
                let name = name_of(roster, *raft_id)?;
                let start = Instant::now();
                let sent = self.send_keys(&name).await;
                state.attempts.record_call(*raft_id, start, sent.is_ok());
                sent?;
                if shard == 0 {
                    self.service.registry_lease.reinstate(*raft_id);
                }
                group
                    .add_learner(*raft_id, Peer { name: name.clone() })
                    .await?;
                runtime::info!("shard {shard}: replicating to {name}");
            }
            Step::RemoveLearner(raft_id) => {
                if shard == 0 && !self.service.registry_lease.retire(*raft_id) {
                    // Its lease is still valid for a few seconds.
                    return Ok(());
                }
                group.remove_learner(*raft_id).await?;
            }
            Step::SetVoters(voters) => {
                group.set_voters(voters.clone()).await?;
                let names = names_of(group, voters);
                runtime::info!("shard {shard}: the voters are {}", names.join(", "));
            }
            Step::Transfer(raft_id) => {
                let due = state
                    .transfer
                    .is_none_or(|last| last.elapsed() >= TRANSFER_INTERVAL);
                if due {
                    group.confirm_majority_of(&[*raft_id].into()).await?;
                    state.transfer = Some(Instant::now());
                    let _pause = match shard {
                        0 => self.service.registry_lease.pause_changes().await,
                        _ => None,
                    };
                    group.transfer(*raft_id).await?;
                }
            }
        }
        Ok(())
    }

    /// Sends a node the master keys before replication starts, because it needs them to decrypt
    /// rows.
    async fn send_keys(&self, name: &str) -> Result<(), Error> {
        let call = PeersCall::TakeKeys(self.service.keyring.lines());
        let links = self.service.proposer.peer_links();
        Err(Error::Raft(
            match links.call(name, &call, KEYS_TIMEOUT).await {
                Ok(PeersAnswer::Done) => return Ok(()),
                Ok(PeersAnswer::Refused(why)) => format!("node {name}: {why}"),
                Ok(_) => format!("node {name}: unexpected response"),
                Err(error) => error.to_string(),
            },
        ))
    }
}

/// Gives unresponsive members a grace period: a new learner has not had time to respond, and a
/// voter may come back soon. `down_since` is from gossip, so a new leader does not restart the period.
fn apply_timeouts(
    members: &mut Members,
    state: &mut ShardState,
    down_since: &BTreeMap<u64, Instant>,
) {
    let voters = members.voters.iter().flatten();
    let all: BTreeSet<u64> = voters.chain(&members.learners).copied().collect();
    let unresponsive =
        |raft_id: &u64| all.contains(raft_id) && !members.reachable.contains(raft_id);
    state
        .unresponsive
        .retain(|raft_id, _| unresponsive(raft_id));
    for raft_id in all.difference(&members.reachable) {
        state
            .unresponsive
            .entry(*raft_id)
            .or_insert_with(Instant::now);
    }
    members.presumed_lost.clear();
    for (raft_id, since) in &state.unresponsive {
        if members.learners.contains(raft_id) && since.elapsed() < LEARNER_TIMEOUT {
            members.reachable.insert(*raft_id);
        }
        let earliest = down_since.get(raft_id).unwrap_or(since).min(since);
        if since.elapsed() >= LEARNER_TIMEOUT && earliest.elapsed() >= VOTER_TIMEOUT {
            members.presumed_lost.insert(*raft_id);
        }
    }
}

fn name_of(roster: &Roster, raft_id: u64) -> Result<String, Error> {
    let mut members = roster.members();
    let node = members.find(|node| raft_id_of(&node.key) == raft_id);
    node.map(|node| node.name.clone())
        .ok_or(Error::Damaged("roster: unknown node"))
}

fn names_of(group: &Group, raft_ids: &BTreeSet<u64>) -> Vec<String> {
    let peers = group.peers();
    let name = |raft_id: &u64| match peers.get(raft_id) {
        Some(peer) => peer.name.clone(),
        None => raft_id.to_string(),
    };
    raft_ids.iter().map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use metadata_state::Arrangement;
    use protocol::cluster::ClusterId;
    use protocol::metadata::Role;

    #[test]
    fn voters_store_blocks_or_have_capacity_before_a_layout() {
        let entry = |number: u8, capacity_bytes| NodeEntry {
            capacity_bytes,
            ..crate::tests::node_entry(number)
        };
        let roster = Roster {
            cluster: ClusterId([1; 16]),
            version: 1,
            nodes: vec![entry(1, 5), entry(2, 5), entry(3, 0)],
        };
        let role = |number: u8| Role {
            key: NodeKey([number; 32]),
            zone: "z".into(),
            capacity_bytes: 5,
        };
        let layout = |numbers: &[u8]| Layout {
            version: 1,
            placed: 1,
            present: Arrangement {
                copies: 2,
                roles: numbers.iter().map(|number| role(*number)).collect(),
                partitions: Vec::new(),
            },
            moving: None,
            staged_roles: Vec::new(),
            staged_copies: None,
        };
        let check = |layout: Option<Layout>, may_vote: [bool; 3], copies: usize| {
            let storage = layout.as_ref().map(StorageNodes::from);
            let wanted = VoterCandidates::of(&roster, storage.as_ref());
            let reported = layout
                .as_ref()
                .map(|layout| crate::cluster::health::ReplicaMap::of(layout).placed);
            let reported = reported.as_ref().map(StorageNodes::from);
            let reported = VoterCandidates::of(&roster, reported.as_ref());
            assert_eq!(
                (&reported.nodes, reported.copies),
                (&wanted.nodes, wanted.copies)
            );
            let found: Vec<bool> = wanted.nodes.iter().map(|node| node.may_vote).collect();
            assert_eq!((found, wanted.copies), (may_vote.to_vec(), copies));
            let has_capacity: Vec<bool> =
                wanted.nodes.iter().map(|node| node.has_capacity).collect();
            assert_eq!(
                has_capacity,
                [true, true, false],
                "nodes that store the registry"
            );
        };
        check(None, [false; 3], 1);
        check(Some(layout(&[2])), [false, true, false], 2);
        check(Some(layout(&[1, 2, 3])), [true, true, false], 2);
    }
}
