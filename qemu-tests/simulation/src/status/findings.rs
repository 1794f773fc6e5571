//! Checks each finding. A test makes sure that every kind is listed here.

use super::sentences::{Finding, nodes_in};
use super::{Observation, advice, damage, nodes, voters};
use crate::faults::operator;
use crate::node::Node;
use crate::world::world;

pub(super) fn check(seen: &Observation) {
    for finding in seen.findings() {
        if !is_true(seen, finding) {
            seen.refute(format_args!("this is false: {}", finding.what));
        }
        advice::check(seen, finding);
    }
}

fn is_true(seen: &Observation, finding: Finding<'_>) -> bool {
    let (what, actions) = (finding.what, operator::actions());
    let named = nodes_in(what);
    if finding.node.is_some() && !named.first().is_some_and(|one| finding.is_about(one)) {
        return false;
    }
    let node = || finding.node.expect("the node of a finding");
    let is_any_unreachable = || world().nodes().iter().any(|one| seen.is_unreachable(one));
    let has_other_layout = actions.has_changed_layout;
    let is_revoked = |node: &Node| actions.has_revoked_victim && node.index == world().shape.victim;
    match finding.kind {
        "node-offline" => nodes::is_offline(seen, finding, node()),
        "block-store-down" => !seen.lately.is_steady(node()),
        "disk-full" => nodes::is_full(seen, finding, node()),
        "node-stalled" => nodes::is_stalled(seen, finding, node()),
        "node-behind" => nodes::is_behind(seen, finding, node()),
        "node-removed" => {
            !node().is_member()
                && what.contains("was revoked") == is_revoked(node())
                && nodes::has_partitions(seen, finding, node())
        }
        "node-unused" => named.iter().all(|node| {
            let was_unassigned = actions.unassigned.contains(&node.index) || is_revoked(node);
            was_unassigned
                && node.shape.capacity_bytes > 0
                && seen.holder(node).is_none_or(|holder| !holder.stays)
        }),

        "damaged-blocks" => damage::has_damaged_blocks(finding, node()),
        "unreadable-objects" => damage::are_unreadable(seen, finding),
        "older-disk" => damage::has_lost_files(node()),
        // After a restart, a node waits for the others to confirm that its disk is current.
        "metadata-trouble" => damage::has_lost_files(seen.asked) || is_any_unreachable(),

        "no-quorum" => voters::have_no_leader(seen, finding),
        "voters-missing" => voters::are_missing(seen, finding),
        "metadata-behind" => seen.has_answered(node()),
        "voters-changing" => voters::are_changing(seen, finding, has_other_layout),

        "one-copy" => actions.copies_min() == 1,
        "layout-moving" | "layout-staged" => has_other_layout,
        // The operator stages only valid layouts.
        "layout-impossible" => false,
        "layout-unknown" => has_other_layout || is_any_unreachable(),
        "members-outdated" => voters::have_unknown_member(seen),

        "zone-critical" if what.contains("voters of shard") => {
            voters::are_in_one_zone(seen, finding)
        }
        "zone-critical" if what.ends_with(" only.") => nodes::is_lag_stuck(seen, finding),
        // `partitions` checks these, and that none of them is missing.
        "partitions-unreachable" | "single-copies" | "incomplete-copies" | "zone-critical" => {
            what.contains(" partitions ")
        }
        "copies-pending" if what.contains("offline nodes") => is_any_unreachable(),
        "copies-unknown" if what.contains("the leader of") => voters::may_have_unknown_leader(seen),
        // Any write in progress causes these. They must disappear afterwards (`calm`).
        "copies-pending" | "copies-unknown" => {
            // A store can report its pending copies, and die before it reports the rest.
            let has_died = |node: &Node| {
                let ever = |runs| {
                    seen.during
                        .node_ever(node, |state| state.block_store.is_some() == runs)
                };
                ever(true) && ever(false)
            };
            !named.is_empty()
                && named
                    .iter()
                    .all(|node| seen.has_store(node) || has_died(node))
        }
        _ => false,
    }
}
