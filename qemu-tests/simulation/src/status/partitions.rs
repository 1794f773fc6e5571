//! Checks the numbers of partitions in the findings, and the nodes and zones that they name.
//!
//! They follow from the layout and from the stores that respond, unless a store may count as
//! incomplete. That needs a move, or a difference that has lasted three minutes.

use super::Observation;
use super::sentences::{Finding, names_of, nodes_in, numbers_in, zones_in};
use crate::node::Node;
use crate::world::{now, world};
use protocol::placement::PARTITIONS;
use std::collections::BTreeSet;
use std::time::Duration;

/// A store that differs from the others is undecided for this long.
const SETTLE_TIME: Duration = Duration::from_secs(3 * 60);

/// A condition on the nodes of a partition whose stores respond.
type Condition<'a> = &'a dyn Fn(&[&'static Node]) -> bool;

pub(super) fn check(seen: &Observation) {
    let Some(layout) = &seen.report.health.layout else {
        return;
    };
    let find = |kind: &str| seen.findings().find(|finding| finding.kind == kind);
    check_unreachable(seen, find("partitions-unreachable"));
    if layout.placed.copies == 1 {
        return;
    }
    check_copies(seen, find("single-copies"), &|up| up.len() == 1, &|up| {
        !up.is_empty()
    });
    check_copies(seen, find("incomplete-copies"), &|_| false, &|up| {
        up.len() > 1
    });
    let holders = layout.placed.holders.iter();
    for zone in BTreeSet::from_iter(holders.map(|holder| holder.zone.as_str())) {
        check_zone(seen, zone);
    }
}

fn responding(seen: &Observation, set: &[&'static Node]) -> Vec<&'static Node> {
    Vec::from_iter(set.iter().copied().filter(|node| seen.has_store(node)))
}

/// Checks the "N of 256 partitions" in a finding; without a finding, N is 0. It must count the
/// `certain` ones, and may count the `possible` ones if a store may be incomplete. Returns the
/// condition of those that it may count.
fn check_count<'a>(
    seen: &Observation,
    finding: Option<Finding<'_>>,
    certain: Condition<'a>,
    possible: Condition<'a>,
) -> Condition<'a> {
    let may_be_incomplete =
        seen.is_moving() || (now() >= SETTLE_TIME && !world().knowledge.faults().is_empty());
    let possible = if may_be_incomplete { possible } else { certain };
    let count = |holds: Condition<'_>| seen.count_partitions(|set| holds(&responding(seen, set)));
    let (least, most) = (count(certain), count(possible));
    let is_true = finding.map_or(least == 0, |finding| {
        let numbers = numbers_in(finding.what);
        matches!(numbers[..], [said, PARTITIONS, ..] if (least.max(1)..=most).contains(&said))
    });
    if !is_true {
        let what = finding.map_or("no finding", |finding| finding.what);
        seen.refute(format_args!("{least} to {most} partitions, but: {what}"));
    }
    possible
}

/// All nodes of the partitions for which `holds` is true.
fn holders(seen: &Observation, holds: Condition<'_>) -> Vec<&'static Node> {
    let sets = seen.sets.iter().map(|(set, _)| set);
    let sets = sets.filter(|set| holds(&responding(seen, set)));
    sets.flatten().copied().collect()
}

fn check_unreachable(seen: &Observation, finding: Option<Finding<'_>>) {
    let has_none: Condition<'_> = &|up| up.is_empty();
    check_count(seen, finding, has_none, has_none);
    let Some(finding) = finding else { return };
    let offline = holders(seen, has_none).into_iter();
    let (members, former): (Vec<_>, _) = offline.partition(|node| seen.is_member(node));
    let expected = names_of(if members.is_empty() { former } else { members });
    let has_percent = matches!(
        numbers_in(finding.what)[..],
        [count, _, percent, ..] if percent == (count * 100).div_ceil(PARTITIONS)
    );
    if !has_percent || names_of(nodes_in(&finding.prose())) != expected {
        let (what, remedy) = (finding.what, finding.remedy);
        seen.refute(format_args!("{expected:?} have them: {what} {remedy}"));
    }
}

fn check_copies(
    seen: &Observation,
    finding: Option<Finding<'_>>,
    certain: Condition<'_>,
    possible: Condition<'_>,
) {
    let possible = check_count(seen, finding, certain, possible);
    let Some(finding) = finding else { return };
    let names = |holds| names_of(responding(seen, &holders(seen, holds)));
    let (least, said, most) = (
        names(certain),
        names_of(nodes_in(finding.what)),
        names(possible),
    );
    if !least.is_subset(&said) || !said.is_subset(&most) {
        seen.refute(format_args!("{least:?} to {most:?}, but: {}", finding.what));
    }
}

fn check_zone(seen: &Observation, zone: &str) {
    let finding = seen.findings().find(|one| {
        one.kind == "zone-critical" && one.zone == Some(zone) && one.what.contains(" partitions ")
    });
    let is_there = |node: &&Node| seen.holder(node).is_some_and(|one| one.zone == zone);
    let is_only_there: Condition<'_> = &|up| !up.is_empty() && up.iter().all(is_there);
    check_count(seen, finding, is_only_there, &|up| up.iter().any(is_there));
    let Some(finding) = finding else { return };
    let assigned = seen.count_partitions(|set| set.iter().all(is_there));
    let is_count_true =
        !finding.what.contains("all copies of") || numbers_in(finding.what)[0] <= assigned;
    if !is_count_true || !zones_in(finding.what).iter().eq([zone]) {
        let what = finding.what;
        seen.refute(format_args!("{assigned} partitions are in {zone}: {what}"));
    }
}
