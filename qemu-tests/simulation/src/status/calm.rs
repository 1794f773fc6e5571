//! The exact verdict on a cluster that has healed: only its layout decides.

use super::{Observation, findings};
use crate::node::Node;
use crate::setup::text;
use crate::world::world;
use protocol::metadata::request::Layout;
use std::collections::BTreeSet;

pub(super) async fn check(seen: &Observation) -> Result<(), String> {
    let layout = seen.asked.ask(Layout).await.map_err(text)?;
    let mut sets = seen.replica_sets();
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
    let has_lost_blocks = world().nodes().into_iter().any(|node| {
        let mut damaged = world().knowledge.damaged_blocks(node).into_iter();
        damaged.any(|block| world().knowledge.may_be_lost(block))
    });
    for finding in seen.findings() {
        let is_expected = match findings::kind(finding) {
            "one-copy" => layout.present.copies == 1,
            "zone-critical" => data
                .iter()
                .any(|zone| finding["parameters"]["zone"] == *zone),
            // A request that has timed out can still stage its change.
            "layout-staged" => layout.staged.is_some(),
            "damaged-blocks" | "unreadable-objects" => has_lost_blocks,
            _ => false,
        };
        if !is_expected {
            return Err(format!("{} {}", finding["what"], seen.describe()));
        }
    }
    let has_verdict = seen.is_complete() && seen.status["safe"] == data.is_empty();
    let is_exact = seen.losses("data") == data
        && seen.losses("service") == service
        && seen.status["done"] == true
        && seen.knows_zones()
        && (has_verdict || has_lost_blocks);
    match is_exact {
        true => Ok(()),
        false => Err(format!(
            "expected data {data:?}, service {service:?}; {}",
            seen.describe()
        )),
    }
}
