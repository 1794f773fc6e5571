//! Checks that each finding has a cause. A test makes sure that every kind is listed here.

use super::Observation;
use crate::faults::operator;
use crate::node::Node;
use crate::world::{now, world};
use serde_json::Value;
use std::time::Duration;

/// A node is stalled after it has accepted nothing for this long.
const STALL_TIME: Duration = Duration::from_secs(90);

pub(super) fn kind(finding: &Value) -> &str {
    finding["kind"].as_str().expect("the kind of a finding")
}

pub(super) fn check(seen: &Observation) {
    for finding in seen.findings() {
        if !has_cause(seen, finding) {
            seen.refute(format_args!("nothing explains {}", finding["what"]));
        }
    }
}

fn has_cause(seen: &Observation, finding: &Value) -> bool {
    let (knowledge, lately, asked) = (&world().knowledge, &seen.lately, seen.asked);
    let node = || {
        let mut nodes = world().nodes().into_iter();
        let named = nodes.find(|node| finding["parameters"]["node"] == node.name);
        named.unwrap_or_else(|| seen.refute(format_args!("no such node: {}", finding["what"])))
    };
    let (faults, actions) = (knowledge.faults(), operator::actions());
    let has_lost_files = |node: &Node| {
        node.index == world().shape.victim
            && (knowledge.has_occurred("old-disk") || knowledge.has_occurred("lost-files"))
    };
    let is_unreachable = |node: &&Node| !lately.is_connected(asked, node);
    // A node describes the layout that it has applied, which may be an earlier one.
    let has_other_layout = actions.has_changed_layout || seen.replays_setup;
    let shards = || (0..world().shape.shards as usize).map(|shard| lately.stable_group(shard));
    match kind(finding) {
        "node-offline" => is_unreachable(&node()),
        "block-store-down" => !lately.is_steady(node()),
        "disk-full" => seen.recent.node_ever(node(), |state| state.is_full),
        "damaged-blocks" => !knowledge.damaged_blocks(node()).is_empty() || has_lost_files(node()),
        "older-disk" => has_lost_files(node()),
        "node-stalled" => faults.iter().any(|fault| fault.from + STALL_TIME <= now()),
        "node-removed" => !node().is_member(),
        "node-unused" => actions.unassigned.contains(&node().index) || seen.replays_setup,

        "no-quorum" => shards().any(|group| {
            group.is_none_or(|(leader, voters)| {
                let connected = voters.iter().filter(|one| lately.is_connected(leader, one));
                is_unreachable(&leader) || connected.count() <= voters.len() / 2
            })
        }),
        "voters-missing" => shards().any(|group| {
            group.is_none_or(|(leader, voters)| {
                let mut voters = voters.iter();
                voters.any(|one| is_unreachable(one) || !lately.is_connected(leader, one))
            })
        }),
        "voters-changing" => {
            let copies = usize::from(world().shape.copies);
            has_other_layout
                || shards().any(|group| {
                    group.is_none_or(|(leader, voters)| {
                        voters.len() != copies || is_unreachable(&leader)
                    })
                })
                || seen.report.health.layout.is_none()
        }
        // After a restart, a node waits for the others to confirm that its disk is current.
        "metadata-trouble" => has_lost_files(asked) || world().nodes().iter().any(is_unreachable),

        "one-copy" => actions.copies_min() == 1 || seen.replays_setup,
        "layout-moving" | "layout-staged" => has_other_layout,
        // The operator stages only valid layouts, but the setup begins with one node.
        "layout-impossible" => seen.replays_setup,
        "layout-unknown" => has_other_layout || world().nodes().iter().any(is_unreachable),
        "partitions-unreachable" => {
            let mut sets = seen.replica_sets().into_iter();
            sets.any(|set| set.iter().all(is_unreachable))
        }
        // The copies are compared over minutes, so any earlier fault may be the cause.
        "single-copies" | "incomplete-copies" | "unreadable-objects" => !faults.is_empty(),
        "zone-critical" => {
            let is_there = |node: &&Node| finding["parameters"]["zone"] == node.zone();
            let mut sets = seen.replica_sets().into_iter();
            !faults.is_empty() || seen.replays_setup || sets.any(|set| set.iter().all(is_there))
        }
        // Any write in progress causes these. They must disappear afterwards (`calm`).
        "node-behind" | "copies-pending" | "copies-unknown" => true,
        _ => false,
    }
}
