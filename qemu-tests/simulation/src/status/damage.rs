//! Checks the findings about damaged blocks and unreadable objects.

use super::Observation;
use super::sentences::{Finding, Names, numbers_in};
use crate::checks::{is_readable, visible_objects};
use crate::faults::operator;
use crate::node::Node;
use crate::world::{now, world};
use protocol::block::BlockId;
use protocol::damage::LISTED_OBJECTS_MAX;
use std::collections::BTreeSet;

fn victim() -> &'static Node {
    world().nodes()[world().shape.victim]
}

pub(super) fn has_lost_files(node: &Node) -> bool {
    let knowledge = &world().knowledge;
    node.index == world().shape.victim
        && (knowledge.has_occurred("old-disk") || knowledge.has_occurred("lost-files"))
}

/// Whether any disk has lost synced data.
pub(super) fn has_any_occurred() -> bool {
    world().knowledge.damage_count() > 0 || has_lost_files(victim())
}

/// Whether the simulator may have destroyed the only copy of a block.
pub(super) fn has_lost_blocks() -> bool {
    world().shape.copies == 1 && world().knowledge.damage_count() > 0
}

/// "n2 has 2 damaged blocks". A node also counts a block that its reader finds on no node.
pub(super) fn has_damaged_blocks(finding: Finding<'_>, node: &Node) -> bool {
    let most = match has_lost_files(node) {
        true => usize::MAX,
        false => world().knowledge.damage_count(),
    };
    (node.index == world().shape.victim || has_lost_blocks())
        && matches!(numbers_in(finding.what)[..], [count] if (1..=most).contains(&count))
}

/// "2 blocks have no intact copy on a reachable node. These objects cannot be read: ...". Any node
/// may have found that, and it keeps its result while a shard has no leader.
pub(super) fn are_unreadable(seen: &Observation, finding: Finding<'_>) -> bool {
    let (knowledge, run) = (
        &world().knowledge,
        seen.timeline.between(seen.ready_at, now()),
    );
    if operator::actions().has_changed_layout || has_lost_files(victim()) {
        return true;
    }
    let has_always_served = |block: BlockId, node: &Node| {
        let mut others = world().nodes().into_iter();
        !knowledge.was_damaged(node, block)
            && others.all(|other| run.is_connected(node, other))
            && knowledge.intact_blocks(node).contains(&block)
    };
    let is_named_rightly = seen.report.damage.named.iter().all(|object| {
        let (block, mut holders) = (
            object.block.id,
            seen.holders_of(object.block.id).into_iter(),
        );
        finding.what.contains(&object.to_string())
            && (knowledge.was_damaged(victim(), block)
                || !holders.any(|node| has_always_served(block, node)))
    });
    let count = numbers_in(finding.what)[0];
    is_named_rightly && (count <= knowledge.damage_count() || !run.is_undisturbed())
}

/// After every object was read, `status` names those that have no intact copy, and no others.
pub(super) async fn check_names(seen: &Observation) -> Result<(), String> {
    let (knowledge, members) = (&world().knowledge, world().members().into_iter());
    let intact = BTreeSet::from_iter(members.flat_map(|node| knowledge.intact_blocks(node)));
    let mut lost = Names::new();
    for (bucket, key, value) in visible_objects().await? {
        let blocks = value.blocks(&bucket);
        // A standalone node addresses small blocks by position, so an intact record with the same
        // bytes may belong to another object.
        let may_have_twin = blocks.iter().any(|one| knowledge.may_be_lost(*one));
        if !blocks.iter().all(|one| intact.contains(one))
            || (may_have_twin && !is_readable(seen.asked, &bucket, key).await)
        {
            lost.insert(format!("{}/k{key}", bucket.name));
        }
    }
    let named = seen.report.damage.named.iter();
    let named = Names::from_iter(named.map(|one| format!("{}/{}", one.bucket, one.key)));
    match named.is_subset(&lost) && named.len() == lost.len().min(LISTED_OBJECTS_MAX) {
        true => Ok(()),
        false => Err(format!("{lost:?} are lost, but {named:?} are named")),
    }
}
