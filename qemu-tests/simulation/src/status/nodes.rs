//! Checks the table of nodes, and the findings about a single node.

use super::sentences::{Finding, duration_after, nodes_in, numbers_in};
use super::timeline::node_with;
use super::{COMMAND_TIMEOUT, Observation, RECOVERY_TIME, STALL_TIME, damage};
use crate::disk::{DISK_BYTES, RESERVE_BYTES};
use crate::faults::operator;
use crate::node::Node;
use crate::world::now;
use serde_json::Value;

/// Each node has a true row, and no finding about it is missing.
pub(super) fn check(seen: &Observation) {
    let rows = seen.status["nodes"].as_array().expect("the table");
    for entry in seen.members() {
        let node = node_with(&entry.key);
        let row = rows.iter().find(|row| row["node"] == node.name);
        if !row.is_some_and(|row| is_true_row(seen, node, row)) {
            seen.refute(format_args!("the row of {node} is false: {row:?}"));
        }
        let is_stalled = seen.stalled.is_some_and(|one| one.index == node.index);
        let kind = match () {
            () if !seen.has_answered(node) => "node-offline",
            () if !seen.has_store(node) => "block-store-down",
            () if seen.was_always_full(node) && node.shape.capacity_bytes > 0 => "disk-full",
            () if is_stalled => "node-stalled",
            () => continue,
        };
        if !seen.reports(kind, node) {
            seen.refute(format_args!("{node} needs the finding {kind}"));
        }
    }
}

fn is_true_row(seen: &Observation, node: &Node, row: &Value) -> bool {
    let has_space = || {
        seen.during.node_ever(node, |state| {
            let free_bytes = state.free_bytes.saturating_sub(RESERVE_BYTES);
            row["disk_bytes"] == DISK_BYTES && row["used_bytes"] == DISK_BYTES - free_bytes
        })
    };
    row["capacity_bytes"] == node.shape.capacity_bytes
        && row["gateway"] == (node.shape.capacity_bytes == 0)
        && (row["heard"] == "now") == seen.has_answered(node)
        && (row["zone"] == node.zone() || !seen.knows_zones())
        && (!seen.has_store(node) || has_space())
}

/// "n2 in zone z2 does not answer, last seen 5 s ago".
pub(super) fn is_offline(seen: &Observation, finding: Finding<'_>, node: &Node) -> bool {
    let was_seen = duration_after(finding.what, "last seen ").is_none_or(|ago| {
        let from = seen.during.first().at;
        let from = from.saturating_sub(ago.end + COMMAND_TIMEOUT);
        let then = seen.timeline.between(from, now().saturating_sub(ago.start));
        // A pause delays the moment at which a response counts as received.
        !then.is_steady(seen.asked)
            || (then.node_ever(node, |state| state.metadata.is_some())
                && then.ever(|sample| !sample.is_cut(node, seen.asked)))
    });
    let has_zone = finding.what.contains(&format!("in zone {} ", node.zone()));
    seen.is_unreachable(node) && was_seen && (has_zone || !seen.knows_zones())
}

pub(super) fn is_full(seen: &Observation, finding: Finding<'_>, node: &Node) -> bool {
    if finding.what.contains("It refuses uploads") {
        // The report of a metadata disk is only as recent as the last contact with its node.
        let all = seen.timeline.since(seen.ready_at);
        return all.node_ever(node, |state| {
            state.is_full() || state.is_metadata_disk_small
        });
    }
    let space = format!("has 0 B free of {} MiB. It is full", DISK_BYTES >> 20);
    seen.was_ever_full(node) && finding.what.contains(&space)
}

/// "n2 answers, but has not accepted its missing data for 95 s". Something went wrong back then.
pub(super) fn is_stalled(seen: &Observation, finding: Finding<'_>, node: &Node) -> bool {
    let Some(stalled) = duration_after(finding.what, "data for ") else {
        return false;
    };
    let began = (now() + RECOVERY_TIME).saturating_sub(stalled.start);
    let has_cause = || {
        operator::actions().has_changed_layout
            || damage::has_any_occurred()
            || !seen.timeline.between(seen.ready_at, began).is_undisturbed()
    };
    seen.has_store(node) && stalled.start >= STALL_TIME && began >= seen.ready_at && has_cause()
}

/// "n2 is missing 3 blocks; the other nodes are copying them". Writes in progress count, too.
pub(super) fn is_behind(seen: &Observation, finding: Finding<'_>, node: &Node) -> bool {
    let is_prospect_true = match finding.what.contains("are copying them") {
        true => seen.may_accept_blocks(node),
        false => seen.may_refuse_blocks(node),
    };
    seen.holder(node).is_some() && seen.has_store(node) && is_prospect_true
}

/// "... but the layout still assigns it 85 partitions".
pub(super) fn has_partitions(seen: &Observation, finding: Finding<'_>, node: &Node) -> bool {
    let count = seen.count_partitions(|set| set.iter().any(|one| one.index == node.index));
    numbers_in(finding.what) == [count]
}

/// "... are in zone z1 only" is an alert only if a node elsewhere accepts no copies, because no run
/// lasts an hour. `advice` checks that the named nodes accept none.
pub(super) fn is_lag_stuck(seen: &Observation, finding: Finding<'_>) -> bool {
    let stuck = nodes_in(&finding.prose());
    let is_elsewhere = |node: &&Node| {
        let holder = seen.holder(node);
        holder.is_some_and(|holder| finding.zone != Some(holder.zone.as_str()))
    };
    !stuck.is_empty() && stuck.iter().all(is_elsewhere)
}
