//! Checks the statements that something works, or would survive the loss of a zone. The nodes
//! report at different instants, so a statement holds if each part was true at some instant.

use super::Observation;
use super::timeline::node_numbered;
use crate::node::Node;
use crate::world::world;
use protocol::health::ShardReport;
use std::collections::BTreeSet;

pub(super) fn check(seen: &Observation) {
    check_nodes(seen);
    for shard in &seen.report.health.shards {
        check_leader(seen, shard);
        check_log(seen, shard);
    }
    for shard in 0..world().shape.shards as usize {
        check_voters(seen, shard);
    }
    check_uploads(seen);
}

/// A node that is shown as responding has run and was reachable, and "safe" means all members.
fn check_nodes(seen: &Observation) {
    let (during, asked) = (&seen.during, seen.asked);
    // Between two faults, a node can be up for less than the interval of the samples.
    let mut ends = world()
        .knowledge
        .faults()
        .into_iter()
        .filter_map(|one| one.to);
    let has_fault_ended = ends.any(|end| end >= during.first().at);
    for node in world().nodes() {
        let was_reachable = during.node_ever(node, |state| state.metadata.is_some())
            && during.ever(|sample| !sample.is_cut(asked, node))
            && during.ever(|sample| !sample.is_cut(node, asked));
        if seen.has_answered(node) && !was_reachable && !has_fault_ended {
            seen.refute(format_args!("{node} cannot have answered"));
        }
        let has_run = during.node_ever(node, |state| state.block_store.is_some());
        if seen.has_store(node) && !has_run {
            seen.refute(format_args!("the store of {node} cannot have answered"));
        }
        let is_healthy = match node.shape.capacity_bytes {
            0 => seen.has_store(node),
            _ => seen.may_accept_blocks(node),
        };
        if seen.status["safe"] == true && seen.is_member(node) && !is_healthy {
            seen.refute(format_args!("{node} is offline, or accepts no blocks"));
        }
    }
}

fn check_leader(seen: &Observation, shard: &ShardReport) {
    let number = usize::from(shard.shard);
    if let (Some(said), Some((leader, voters))) = (shard.leader, seen.recent.stable_group(number)) {
        let indexes = |nodes: Vec<&Node>| BTreeSet::from_iter(nodes.iter().map(|node| node.index));
        let said_voters = shard.voters.iter().copied().map(node_numbered).collect();
        // A new leader may have come and gone between two samples, but then the term has changed.
        if node_numbered(said).index != leader.index || indexes(said_voters) != indexes(voters) {
            seen.refute(format_args!("{leader} leads, unlike in {shard:?}"));
        }
    }
}

/// The entries that the leader had applied are also stored outside each zone that may be lost.
fn check_log(seen: &Observation, shard: &ShardReport) {
    let number = usize::from(shard.shard);
    let leader = shard.leader.map(node_numbered);
    let Some(leader) = leader.and_then(|leader| seen.during.first().of(leader)) else {
        return;
    };
    let applied = leader.replicas[number].applied;
    let mut keepers = seen.keepers();
    keepers.retain(|node| {
        seen.during.node_ever(node, |state| {
            let replica = &state.replicas[number];
            replica.stored.max(replica.applied) >= applied
        })
    });
    for zone in seen.survived("data") {
        if keepers.iter().all(|node| node.zone() == zone) {
            seen.refute(format_args!(
                "entry {applied} of shard {number} is stored only in {zone}"
            ));
        }
    }
}

fn check_voters(seen: &Observation, shard: usize) {
    // During a change of voters, `status` describes the old ones.
    let leaders = seen.recent.samples().flat_map(|one| one.replicas(shard));
    let leaders = leaders.filter(|(_, replica)| replica.leads);
    let sets = BTreeSet::from_iter(leaders.filter_map(|(_, replica)| replica.voters.first()));
    let nodes = |set: &Vec<u64>| Vec::from_iter(set.iter().copied().map(node_numbered));
    let sets = Vec::from_iter(sets.into_iter().map(nodes));
    let can_vote = |node: &Node| {
        seen.recent.node_ever(node, |state| {
            state.metadata.is_some() && !state.replicas[shard].has_lost_promises
        })
    };
    check_service(seen, &format!("shard {shard}"), |lost| {
        let mut sets = sets.iter();
        sets.any(|set| has_majority(seen, set, lost, can_vote))
    });
}

/// A node with a hung disk counts until it is stalled.
fn check_uploads(seen: &Observation) {
    if seen.is_moving() {
        return;
    }
    let sets = seen.upload_sets();
    let works = |lost: Option<&str>| {
        let mut sets = sets.iter();
        sets.all(|set| has_majority(seen, set, lost, |node| seen.may_accept_blocks(node)))
    };
    let summary = seen.summary();
    let expects_uploads =
        summary.starts_with("No single failure") && !summary.contains("Uploads fail now");
    if expects_uploads && !works(None) {
        seen.refute("uploads fail already");
    }
    check_service(seen, "a partition", works);
}

fn has_majority(
    seen: &Observation,
    set: &[&'static Node],
    lost: Option<&str>,
    works: impl Fn(&Node) -> bool,
) -> bool {
    let left = set.iter().filter(|node| {
        lost.is_none_or(|lost| node.zone() != lost) && seen.has_answered(node) && works(node)
    });
    left.count() > set.len() / 2
}

/// `works` tells whether `what` has a majority without a zone. If it has none even now, the loss of
/// a zone stops nothing, but `status` must not say that the store keeps working.
fn check_service(seen: &Observation, what: &str, works: impl Fn(Option<&str>) -> bool) {
    if !works(None) && !seen.promises_all_service() {
        return;
    }
    for zone in seen.survived("service") {
        if !works(Some(&zone)) {
            seen.refute(format_args!("{what} has no majority without {zone}"));
        }
    }
}
