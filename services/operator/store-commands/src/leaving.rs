//! `node leave NAME`: refused while the node stores blocks or is needed for a shard quorum.

use crate::safety::advice::Advice;
use crate::safety::has_unreachable_partitions;
use crate::status;
use console::report::CommandError;
use console::{Console, cluster};
use protocol::block::Usage;
use protocol::cluster::{NodeKey, NodeStatus};
use protocol::health::{Health, NodeReport};

/// Fails if the store depends on the node with this name.
pub(crate) async fn check(console: &Console, name: &str) -> Result<(), CommandError> {
    let node = cluster::roster_entry(console, name).await?;
    if node.standing != NodeStatus::Member {
        return Ok(());
    }
    let health = status::health(console).await?;
    match blocking_reason(&health, &node.key, name) {
        Some(reason) => Err(CommandError::Failed(reason)),
        None => Ok(()),
    }
}

/// Why the node called `name` should not leave yet, and what to do first. `None`: it may leave.
pub(crate) fn blocking_reason(health: &Health, key: &NodeKey, name: &str) -> Option<String> {
    let force_hint = format!("; `trousseau node remove {name} --force` removes it anyway");
    let has_other_members = health.roster.iter().any(|roster| {
        let mut members = roster.nodes.iter();
        members.any(|node| node.key != *key && node.standing == NodeStatus::Member)
    });
    let Some(layout) = &health.layout else {
        // There is no layout: all blocks are on the first node.
        return has_other_members.then(|| {
            format!(
                "the layout is not known here: run this on a node that stores blocks{force_hint}"
            )
        });
    };
    let holders = &layout.placed.holders;
    let index = holders.iter().position(|holder| holder.key == *key);
    let partitions = index.map_or(0, |index| layout.placed.partitions_of(index));
    if partitions > 0 {
        let stays = holders.iter().any(|one| one.key == *key && one.stays);
        return Some(match (stays, layout.placed.moving_since_ms) {
            (false, Some(_)) => format!(
                "{name} is still copying its blocks to other nodes: wait until `trousseau layout` shows that the move is complete{force_hint}"
            ),
            _ => format!(
                "{name} stores copies of {partitions} of {} partitions. Move them to other nodes, and wait until the move is complete: {}{force_hint}",
                layout.placed.partitions.len(),
                Advice(health).removal(key)
            ),
        });
    }
    let node = health.node(key)?;
    if layout.placed.copies == 1 && may_have_last_copies(health, node) {
        return Some(format!(
            "{name} may have the only copies of some blocks: wait until it has checked that the other nodes have them, or bring the offline nodes back{force_hint}"
        ));
    }
    let number = node.number;
    let shards = health.shards.iter();
    let blocked_shards = shards.filter(|one| {
        one.voters.contains(&number) && !one.keeps_majority_without(|id| id == number)
    });
    let blocked_shards: Vec<String> = blocked_shards
        .map(|shard| shard.shard.to_string())
        .collect();
    if !blocked_shards.is_empty() {
        return Some(format!(
            "without {name}, the voters of shard {} have no majority: wait a few seconds until other nodes replace it as a voter, or bring the offline nodes back{force_hint}",
            blocked_shards.join(", ")
        ));
    }
    // Only a leader knows the current voters. This node may even have the only replica.
    let leaderless = health.shards.iter().filter(|one| one.leader.is_none());
    let leaderless: Vec<String> = leaderless.map(|one| one.shard.to_string()).collect();
    (!leaderless.is_empty()).then(|| {
        format!(
            "shard {} has no leader, and may need {name} to elect one: wait a few seconds, or bring the offline nodes back{force_hint}",
            leaderless.join(", ")
        )
    })
}

/// Whether a node without partitions has blocks that their holders may lack. The target of a move
/// can be lost after the source has settled. False for a node that does not respond.
fn may_have_last_copies(health: &Health, node: &NodeReport) -> bool {
    let Some(own) = last_usage(node).filter(|_| node.silent.is_none()) else {
        return false;
    };
    // The report lacks the version of the placement, so the other stores give a lower bound.
    let mut usages = health.nodes.iter().filter_map(last_usage);
    let is_unsettled = own.settled == 0 || usages.any(|other| other.settled > own.settled);
    (own.files > 0 || own.packs > 0) && (is_unsettled || has_unreachable_partitions(health))
}

fn last_usage(node: &NodeReport) -> Option<&Usage> {
    node.said.as_ref()?.usage.as_ref().ok()
}
