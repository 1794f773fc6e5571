//! The exact verdict on a cluster that has healed: only its layout decides.

use super::sentences::{Names, names_of};
use super::{Observation, damage};
use crate::node::Node;
use crate::setup::text;
use crate::world::world;
use protocol::metadata::request::Layout;
use std::collections::BTreeSet;

pub(super) async fn check(seen: &Observation) -> Result<(), String> {
    if damage::has_lost_blocks() {
        damage::check_names(seen).await?;
    }
    if world().nodes().len() > 1 {
        check_verdict(seen).await?;
        return check_table(seen);
    }
    match seen.findings().find(|one| !is_about_lost_blocks(one.kind)) {
        Some(finding) => Err(finding.what.into()),
        None => Ok(()),
    }
}

fn is_about_lost_blocks(kind: &str) -> bool {
    matches!(kind, "damaged-blocks" | "unreadable-objects") && damage::has_lost_blocks()
}

/// The table lists the members, and the asked node's blocks are those on its disk.
fn check_table(seen: &Observation) -> Result<(), String> {
    let (knowledge, node) = (&world().knowledge, seen.asked);
    let rows = seen.status["nodes"].as_array().expect("the table").iter();
    let listed = Names::from_iter(rows.filter_map(|row| Some(row["node"].as_str()?.into())));
    if listed != names_of(world().members()) {
        return Err(format!("{node} lists {listed:?}"));
    }
    let said = seen.usage(node).map(|usage| usage.files as usize);
    let stored = knowledge.stored_blocks(node);
    let all = BTreeSet::from_iter(stored.iter().map(|block| block.id));
    // The small blocks of a standalone node have no names, and damage may be unnoticed.
    let unnamed = node.disk.blocks().join("packs");
    let named = stored.iter().filter(|one| !one.path.starts_with(&unnamed));
    let least = BTreeSet::from_iter(named.map(|block| block.id)).len();
    let most = (&all | &knowledge.damaged_blocks(node)).len();
    match said.is_some_and(|said| (least..=most).contains(&said)) {
        true => Ok(()),
        false => Err(format!("{node} has {least} to {most} blocks, not {said:?}")),
    }
}

async fn check_verdict(seen: &Observation) -> Result<(), String> {
    let layout = seen.asked.ask(Layout).await.map_err(text)?;
    let mut sets = seen.upload_sets();
    for shard in 0..world().shape.shards as usize {
        let group = seen.during.stable_group(shard);
        sets.push(group.ok_or("a shard is changing")?.1);
    }
    // The zones whose loss leaves too few nodes of some set.
    let zones = |is_too_few: fn(usize, usize) -> bool| {
        let zones = world().members().into_iter().map(Node::zone);
        BTreeSet::from_iter(zones.filter(|zone| {
            sets.iter().any(|set| {
                let left = set.iter().filter(|node| node.zone() != *zone);
                is_too_few(left.count(), set.len())
            })
        }))
    };
    let (data, service) = (
        zones(|left, _| left == 0),
        zones(|left, all| left <= all / 2),
    );
    for finding in seen.findings() {
        let is_expected = match finding.kind {
            "one-copy" => layout.present.copies == 1,
            "zone-critical" => finding.zone.is_some_and(|zone| data.contains(zone)),
            // A request that has timed out can still stage its change.
            "layout-staged" => layout.staged.is_some(),
            kind => is_about_lost_blocks(kind),
        };
        if !is_expected {
            return Err(format!("{} {}", finding.what, seen.describe()));
        }
    }
    let has_verdict = seen.is_complete() && seen.status["safe"] == data.is_empty();
    let is_exact = seen.losses("data") == data
        && seen.losses("service") == service
        && seen.status["done"] == true
        && seen.status["copies"] == layout.present.copies
        && seen.knows_zones()
        && (has_verdict || damage::has_lost_blocks());
    match is_exact {
        true => Ok(()),
        false => Err(format!(
            "expected data {data:?}, service {service:?}; {}",
            seen.describe()
        )),
    }
}
