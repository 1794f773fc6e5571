//! The voters of each shard: the next safe step from the current voters to the wanted ones. Pure.
//!
//! The wanted voters are
//! - equal in number to the replication factor, in distinct zones if there are enough, and never a
//!   gateway;
//! - the current voters, where possible;
//! - preferably reachable nodes that have free space and a share of the blocks.
//!
//! The steps are
//! 1. A node that should vote becomes a learner, until its log has caught up with the leader's.
//! 2. All voters change at once by joint consensus, if a majority of the old ones and a majority of
//!    the new ones are reachable.
//! 3. The leadership moves to the zone that sends the shard's traffic.
//!
//! The leader of each shard plans for its own shard only. So two leaders never make conflicting
//! plans.

use crate::cluster::voter_fitness::{Fitness, Room};
use metadata_raft::Members;
use std::collections::{BTreeMap, BTreeSet};

/// A node that belongs to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    /// Its ID in every Raft group.
    pub raft_id: u64,
    /// Its zone.
    pub zone: String,
    /// Whether it has capacity, and so stores the registry. A gateway has none.
    pub has_capacity: bool,
    /// Whether it may vote: it has capacity and a role in the layout.
    pub may_vote: bool,
    /// Whether the layout assigns partitions to it. A very small node may get none.
    pub has_share: bool,
}

/// What a shard's leader knows.
#[derive(Debug, Clone)]
pub(crate) struct ShardView<'a> {
    /// The shard.
    pub shard: u16,
    /// The leader's Raft ID.
    pub leader: u64,
    /// All members of the cluster.
    pub nodes: &'a [Node],
    /// The wanted number of voters.
    pub copies: usize,
    /// The members of this shard's group.
    pub members: &'a Members,
    /// How well each node is suited to this shard.
    pub fitness: &'a Fitness,
    /// The nodes that should not lead if another one can: they are being drained, are about to
    /// restart, or have a full disk.
    pub avoided_leaders: &'a BTreeSet<u64>,
    /// The number of recent calls for this shard that arrived through each node, by Raft ID.
    pub demand: &'a BTreeMap<u64, u64>,
    /// Whether `demand` is reliable: this node has been leader long enough, or ever since it was
    /// the only voter.
    pub is_demand_known: bool,
}

/// The minimum number of recent calls needed to move the leadership to the busiest zone.
const DEMAND_MIN: u64 = 30;
/// The minimum number of recent calls needed to keep the leadership in a busy zone.
const DEMAND_STAY_MIN: u64 = DEMAND_MIN / 4;

/// One step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Begins to send the log to a node.
    AddLearner(u64),
    /// Stops sending the log to a node.
    RemoveLearner(u64),
    /// Makes these nodes the voters.
    SetVoters(BTreeSet<u64>),
    /// Asks another voter to lead.
    Transfer(u64),
}

/// The number of voters that each shard should have, with these nodes.
pub(crate) fn wanted_count(nodes: &[Node], copies: usize) -> usize {
    copies.min(eligible_voters(nodes).count()).max(1)
}

/// The next step. `None` if nothing is left to do, or if no step is safe now.
pub(crate) fn next(view: &ShardView<'_>) -> Option<Step> {
    let Members {
        voters,
        learners,
        reachable,
        caught_up,
        ..
    } = view.members;
    let [voters] = voters.as_slice() else {
        // A change was interrupted when its leader stepped down or was replaced. It is finished
        // first.
        let last = voters.last()?;
        return Some(Step::SetVoters(last.clone()));
    };
    let wanted = wanted(view, voters);
    if wanted != *voters {
        let missing = wanted
            .iter()
            .find(|raft_id| reachable_or_unknown(view, **raft_id) && can_add(view, **raft_id));
        if let Some(raft_id) = missing {
            return Some(Step::AddLearner(*raft_id));
        }
        let ready = |raft_id: &u64| voters.contains(raft_id) || caught_up.contains(raft_id);
        // If some nodes are not ready yet, the others become voters if that is an improvement.
        // Otherwise the change waits for all.
        let ready_nodes: BTreeSet<u64> = wanted.iter().copied().filter(ready).collect();
        if let Some(step) = change_voters(voters, &wanted, &ready_nodes, reachable) {
            return Some(step);
        }
        if let Some(step) = remove_former_members(view, voters) {
            return Some(step);
        }
    }
    if let Some(step) = remove_blocked_voter(view, voters) {
        return Some(step);
    }
    let keeps = |raft_id: u64| {
        // Every storage node replicates the registry, to serve reads under a lease.
        let everywhere = view.shard == 0 && is_storage_node(view.nodes, raft_id);
        (everywhere || wanted.contains(&raft_id)) && view.fitness.room(raft_id) != Room::Blocked
    };
    if let Some(raft_id) = learners.iter().find(|raft_id| !keeps(**raft_id)) {
        return Some(Step::RemoveLearner(*raft_id));
    }
    let absent = view.nodes.iter().map(|node| node.raft_id);
    let absent = absent.filter(|raft_id| keeps(*raft_id) && can_add(view, *raft_id));
    let (responsive, unresponsive): (Vec<u64>, Vec<u64>) =
        absent.partition(|raft_id| reachable_or_unknown(view, *raft_id));
    if let Some(raft_id) = responsive.first() {
        return Some(Step::AddLearner(*raft_id));
    }
    // A new leader interrupts the snapshots for new voters, but a full one accepts no writes.
    let is_growing = wanted.iter().any(|raft_id| learners.contains(raft_id));
    let may_transfer = !is_growing || view.fitness.room(view.leader) >= Room::Full;
    let transfer = transfer(view, voters).filter(|_| may_transfer);
    transfer.or(unresponsive.first().copied().map(Step::AddLearner))
}

/// Whether a node is outside the group, and has room for the shard.
fn can_add(view: &ShardView<'_>, raft_id: u64) -> bool {
    !view.members.contains(raft_id) && view.fitness.room(raft_id) <= Room::Full
}

/// Removes a voter that must discard its replica, if at least two others remain and all of them are
/// current. It acknowledges no entries anyway.
fn remove_blocked_voter(view: &ShardView<'_>, voters: &BTreeSet<u64>) -> Option<Step> {
    let mut rest = voters.clone();
    rest.retain(|raft_id| view.fitness.room(*raft_id) != Room::Blocked);
    let is_safe = has_majority(voters, &rest) && rest.is_subset(&view.members.caught_up);
    (rest != *voters && is_safe).then_some(Step::SetVoters(rest))
}

/// Changes all voters at once if all are ready. If not, it only adds voters, up to an odd number.
/// A majority of both the old and the new voters must be reachable.
fn change_voters(
    voters: &BTreeSet<u64>,
    wanted: &BTreeSet<u64>,
    ready: &BTreeSet<u64>,
    reachable: &BTreeSet<u64>,
) -> Option<Step> {
    let complete = ready == wanted;
    let grows = ready.is_superset(voters) && ready.len() > voters.len() && ready.len() % 2 == 1;
    let changed = ready != voters && (complete || grows);
    (changed && has_majority(voters, reachable) && has_majority(ready, reachable))
        .then(|| Step::SetVoters(ready.clone()))
}

/// Removes voters that have left the cluster, without waiting for their replacements. They do not
/// respond, so they only make a majority harder to reach.
fn remove_former_members(view: &ShardView<'_>, voters: &BTreeSet<u64>) -> Option<Step> {
    let belongs = |raft_id: &&u64| view.nodes.iter().any(|node| node.raft_id == **raft_id);
    let rest: BTreeSet<u64> = voters.iter().filter(belongs).copied().collect();
    let reachable = &view.members.reachable;
    let safe =
        !rest.is_empty() && has_majority(voters, reachable) && has_majority(&rest, reachable);
    (rest != *voters && safe).then_some(Step::SetVoters(rest))
}

/// Whether a majority of `voters` is reachable.
fn has_majority(voters: &BTreeSet<u64>, reachable: &BTreeSet<u64>) -> bool {
    voters.intersection(reachable).count() > voters.len() / 2
}

/// The nodes that should vote.
fn wanted(view: &ShardView<'_>, voters: &BTreeSet<u64>) -> BTreeSet<u64> {
    let (shard, nodes, copies) = (view.shard, view.nodes, view.copies);
    let mut zones: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for node in eligible_voters(nodes) {
        zones.entry(&node.zone).or_default().push(node.raft_id);
    }
    if zones.is_empty() {
        // No node can take over, so the current voters stay.
        return voters.clone();
    }
    for raft_ids in zones.values_mut() {
        raft_ids.sort_unstable();
        let rotation = usize::from(shard) % raft_ids.len();
        raft_ids.rotate_left(rotation);
        // The sort is stable, so the per-shard rotation breaks ties.
        raft_ids.sort_by_key(|raft_id| rank(view, voters, *raft_id));
    }
    let mut by_rank: Vec<Vec<u64>> = zones.into_values().collect();
    let rotation = usize::from(shard) % by_rank.len();
    by_rank.rotate_left(rotation);
    let mut chosen = BTreeSet::new();
    // In rounds: a zone gets a second voter only when every zone has one.
    while chosen.len() < copies {
        by_rank.retain(|zone| !zone.is_empty());
        if by_rank.is_empty() {
            break;
        }
        by_rank.sort_by_key(|zone| zone.first().map(|raft_id| rank(view, voters, *raft_id)));
        for zone in &mut by_rank {
            if chosen.len() < copies {
                chosen.insert(zone.remove(0));
            }
        }
    }
    chosen
}

/// The rank of a node as a voter, best (lowest) first. Earlier fields take precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// It is presumed lost, is unreachable and no voter, or cannot receive the shard.
    is_unusable: bool,
    is_full: bool,
    /// It is usable, but the layout gives it no blocks.
    lacks_share: bool,
    lacks_vote: bool,
    /// A learner that is receiving the shard is not given up for a node with more room.
    lacks_replica: bool,
    room: Room,
}

fn rank(view: &ShardView<'_>, voters: &BTreeSet<u64>, raft_id: u64) -> Rank {
    let (is_voter, room) = (voters.contains(&raft_id), view.fitness.room(raft_id));
    let is_reachable = match is_voter {
        true => !view.members.presumed_lost.contains(&raft_id),
        false => reachable_or_unknown(view, raft_id),
    };
    let is_usable = is_reachable && room <= Room::Full;
    let has_share = |node: &Node| node.raft_id == raft_id && node.has_share;
    Rank {
        is_unusable: !is_usable,
        is_full: is_usable && room == Room::Full,
        lacks_share: is_usable && !view.nodes.iter().any(has_share),
        lacks_vote: !is_voter,
        lacks_replica: !view.members.contains(raft_id),
        room,
    }
}

/// Whether a node is reachable. A node outside the Raft group receives no heartbeats, so it counts
/// as reachable unless gossip or a failed attempt shows otherwise.
fn reachable_or_unknown(view: &ShardView<'_>, raft_id: u64) -> bool {
    match view.members.contains(raft_id) {
        true => view.members.reachable.contains(&raft_id),
        false => !view.fitness.unresponsive.contains(&raft_id),
    }
}

/// Hands the leadership to the zone that sends a clear majority of the calls. Otherwise it is
/// assigned round-robin, so that shards with the same voters are spread evenly among them.
pub(crate) fn transfer(view: &ShardView<'_>, voters: &BTreeSet<u64>) -> Option<Step> {
    let members = view.members;
    let rotation = usize::from(view.shard).checked_rem(voters.len())?;
    let round_robin_leader = voters.iter().cycle().skip(rotation).take(voters.len());
    let eligible: Vec<u64> = round_robin_leader
        .filter(|raft_id| {
            members.reachable.contains(raft_id) && members.caught_up.contains(raft_id)
        })
        .copied()
        .collect();
    // A node in `avoided_leaders` leads only if all candidates are in `avoided_leaders`.
    let (avoided_leaders, preferred): (Vec<u64>, Vec<u64>) = eligible
        .into_iter()
        .partition(|raft_id| view.avoided_leaders.contains(raft_id));
    let eligible = if preferred.is_empty() {
        avoided_leaders
    } else {
        preferred
    };
    let leader = match leader_preference(view, &eligible) {
        LeaderPreference::MoveTo(raft_id) => raft_id,
        LeaderPreference::Stay if eligible.contains(&view.leader) => return None,
        LeaderPreference::None if !view.is_demand_known && eligible.contains(&view.leader) => {
            return None;
        }
        LeaderPreference::Stay | LeaderPreference::None => *eligible.first()?,
    };
    (leader != view.leader).then_some(Step::Transfer(leader))
}

/// The effect of recent calls on the leadership.
enum LeaderPreference {
    /// The calls have no effect.
    None,
    /// The leadership should stay where it is.
    Stay,
    /// The leadership should move to this node.
    MoveTo(u64),
}

/// The leadership moves to a zone that sends two thirds of the calls, and stays while that zone
/// sends one third. This hysteresis prevents flapping between zones.
fn leader_preference(view: &ShardView<'_>, eligible: &[u64]) -> LeaderPreference {
    let zone_of = |raft_id: u64| {
        let node = view.nodes.iter().find(|node| node.raft_id == raft_id);
        node.map(|node| node.zone.as_str())
    };
    let mut zones: BTreeMap<&str, u64> = BTreeMap::new();
    for (raft_id, calls) in view.demand {
        if let Some(zone) = zone_of(*raft_id) {
            *zones.entry(zone).or_default() += calls;
        }
    }
    let all: u64 = zones.values().sum();
    if all < DEMAND_STAY_MIN {
        return LeaderPreference::None;
    }
    let here = zone_of(view.leader);
    let dominant = zones
        .iter()
        .find(|(zone, calls)| *calls * 3 >= all * 2 && Some(**zone) != here)
        .filter(|_| all >= DEMAND_MIN);
    if let Some((zone, _)) = dominant
        && let Some(raft_id) = eligible
            .iter()
            .find(|raft_id| zone_of(**raft_id) == Some(zone))
    {
        return LeaderPreference::MoveTo(*raft_id);
    }
    let calls_here = here.and_then(|here| zones.get(here)).copied();
    match calls_here.unwrap_or(0) * 3 >= all {
        true => LeaderPreference::Stay,
        false => LeaderPreference::None,
    }
}

fn eligible_voters(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes
        .iter()
        .filter(|node| node.has_capacity && node.may_vote)
}

fn is_storage_node(nodes: &[Node], raft_id: u64) -> bool {
    nodes
        .iter()
        .any(|node| node.has_capacity && node.raft_id == raft_id)
}

#[cfg(test)]
mod tests;
