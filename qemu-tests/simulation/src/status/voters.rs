//! Checks the findings about shards. `promises` compares the reported leaders and voters with the
//! replicas.

use super::Observation;
use super::sentences::{Finding, Names, names_of, nodes_in, numbers_in};
use super::timeline::node_numbered;
use crate::node::Node;
use crate::world::world;
use protocol::health::ShardReport;

fn shard_count() -> usize {
    world().shape.shards as usize
}

fn voters(shard: &ShardReport) -> impl Iterator<Item = &'static Node> {
    shard.voters.iter().copied().map(node_numbered)
}

/// Whether a voter has joined after the roster that the asked node has.
pub(super) fn have_unknown_member(seen: &Observation) -> bool {
    let health = &seen.report.health;
    let mut voters = health.shards.iter().flat_map(voters);
    voters.any(|node| health.entry(&node.key).is_none())
}

/// The voters that have not responded.
fn silent_voters<'a>(seen: &Observation, shards: impl Iterator<Item = &'a ShardReport>) -> Names {
    let voters = shards.flat_map(voters);
    names_of(voters.filter(|node| !seen.has_answered(node)))
}

/// Whether the asked node may not know the release of a leader yet, and so cannot ask for its
/// progress.
pub(super) fn may_have_unknown_leader(seen: &Observation) -> bool {
    let shards = seen.report.health.shards.iter();
    let mut leaders = shards.filter_map(|shard| shard.leader).map(node_numbered);
    leaders.any(|leader| seen.is_unreachable(leader))
}

/// "Shards 0, 2 have no leader", and the voters to bring back.
pub(super) fn have_no_leader(seen: &Observation, finding: Finding<'_>) -> bool {
    let (named, lately) = (numbers_in(finding.what), &seen.lately);
    let has_cause = |shard: &usize| {
        lately.stable_group(*shard).is_none_or(|(leader, voters)| {
            // A new leader serves nothing until a majority has stored its first entry.
            let usable = voters.iter().filter(|one| {
                lately.is_connected(leader, one) && !lately.had_no_room_for(*shard, one)
            });
            let was_resigning = lately.node_ever(leader, |one| one.replicas[*shard].is_resigning);
            seen.is_unreachable(leader) || was_resigning || usable.count() <= voters.len() / 2
        })
    };
    let shards = seen.report.health.shards.iter();
    let leaderless = shards.filter(|shard| shard.leader.is_none());
    let numbers = leaderless.clone().map(|shard| usize::from(shard.shard));
    named == Vec::from_iter(numbers)
        && named.iter().all(has_cause)
        && names_of(nodes_in(&finding.prose())) == silent_voters(seen, leaderless)
}

/// "Metadata of 2 of 3 shards is on 2 of 3 voters; missing: n2".
pub(super) fn are_missing(seen: &Observation, finding: Finding<'_>) -> bool {
    let [count, all, current, total, ..] = numbers_in(finding.what)[..] else {
        return false;
    };
    // The voters of a shard that may be missing.
    let suspects = |shard: &ShardReport| -> Names {
        let group = seen.lately.stable_group(usize::from(shard.shard));
        names_of(voters(shard).filter(|node| {
            group.as_ref().is_none_or(|(leader, _)| {
                seen.is_unreachable(node)
                    || !seen.lately.is_connected(leader, node)
                    || seen.lately.had_no_room_for(shard.shard.into(), node)
            })
        }))
    };
    let silent = |shard: &ShardReport| voters(shard).filter(|one| !seen.has_answered(one)).count();
    let led = seen.report.health.shards.iter();
    let led = led.filter(|shard| shard.leader.is_some());
    let least = led.clone().filter(|shard| silent(shard) > 0).count();
    let most = led.clone().filter(|one| !suspects(one).is_empty()).count();
    let is_example = |shard: &ShardReport| {
        let missing = silent(shard).max(1)..=suspects(shard).len();
        shard.voters.len() == total && missing.contains(&total.saturating_sub(current))
    };
    let named = names_of(nodes_in(finding.what));
    all == shard_count()
        && (least..=most).contains(&count)
        && led.clone().any(is_example)
        && named.is_superset(&silent_voters(seen, led.clone()))
        && named.is_subset(&led.flat_map(suspects).collect())
}

/// "1 of 3 shards do not have their 3 voters yet".
pub(super) fn are_changing(
    seen: &Observation,
    finding: Finding<'_>,
    has_other_layout: bool,
) -> bool {
    let [count, all, wanted] = numbers_in(finding.what)[..] else {
        return false;
    };
    let health = &seen.report.health;
    let has_cause = |shard: &ShardReport| {
        let group = seen.lately.stable_group(usize::from(shard.shard));
        group.is_none_or(|(leader, voters)| voters.len() != wanted || seen.is_unreachable(leader))
    };
    let is_wanted = health.layout.as_ref().is_none_or(|layout| {
        let copies = usize::from(layout.placed.copies);
        wanted == copies || (has_other_layout && wanted < copies)
    });
    let changing = health
        .shards
        .iter()
        .filter(|one| one.voters.len() != wanted);
    all == shard_count()
        && is_wanted
        && count == changing.clone().count()
        && (has_other_layout || changing.clone().all(has_cause))
}

/// "Losing zone z1 would lose data: all reachable voters of shard 2 are there".
pub(super) fn are_in_one_zone(seen: &Observation, finding: Finding<'_>) -> bool {
    let mut shards = seen.report.health.shards.iter();
    let named = shards.find(|shard| numbers_in(finding.what) == [usize::from(shard.shard)]);
    named.is_some_and(|shard| {
        let reachable = voters(shard).filter(|node| seen.has_answered(node));
        let zones = Names::from_iter(reachable.map(Node::zone));
        !seen.knows_zones() || zones.iter().eq(finding.zone)
    })
}
