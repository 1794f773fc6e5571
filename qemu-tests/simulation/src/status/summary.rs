//! Checks the warnings of the summary: each zone that it names would cost what it says. `promises`
//! checks the zones that it does not name. An unknown sentence fails the run.

use super::Observation;
use super::sentences::{Names, zones_in};
use super::timeline::node_numbered;
use crate::node::Node;

pub(super) fn check(seen: &Observation) {
    for sentence in seen.summary().split(". ") {
        if !is_true(seen, sentence.trim_end_matches('.')) {
            seen.refute(format_args!("this is false: {sentence}"));
        }
    }
    let lagging = Names::from_iter(seen.lags().map(|(zone, ..)| zone));
    for zone in &seen.losses("data") - &lagging {
        let is_explained = seen.findings().any(|one| {
            (one.kind == "zone-critical" && one.zone == Some(zone.as_str()))
                || one.kind == "one-copy"
        });
        if !is_explained {
            seen.refute(format_args!("no finding explains the data in {zone}"));
        }
    }
    for zone in seen.losses("service") {
        if !may_stop_shard(seen, &zone) && !may_stop_uploads(seen, Some(&zone)) {
            seen.refute(format_args!("the store works without {zone}"));
        }
    }
}

fn is_true(seen: &Observation, sentence: &str) -> bool {
    let (zones, data, service) = (
        zones_in(sentence),
        seen.losses("data"),
        seen.losses("service"),
    );
    let has_finding = |kinds: &[&str]| seen.findings().any(|one| kinds.contains(&one.kind));
    let ends = |end: &str| sentence.ends_with(end);
    match sentence {
        "Some data cannot be reached now" | "Some data cannot be reached now: see below" => {
            has_finding(&["no-quorum", "partitions-unreachable", "unreadable-objects"])
        }
        "Everything that was acknowledged is on the disks of offline nodes" => {
            let mut nodes = seen.report.health.nodes.iter();
            nodes.any(|node| node.silent.is_some())
        }
        "Whether a further loss would lose data is not known yet: see below" => {
            has_finding(&["copies-unknown", "layout-unknown"])
        }
        "The other copies are being made" => zones_in(seen.summary()) == data,
        "Uploads fail now, because too few nodes accept blocks" => may_stop_uploads(seen, None),
        "No single failure would lose data" => {
            let names_all =
                seen.summary().contains("Uploads fail now") || zones_in(seen.summary()) == service;
            data.is_empty() && names_all
        }
        _ if sentence.starts_with("Any one zone may be lost") => {
            data.is_empty() && service.is_empty()
        }
        _ if ends("would lose data") => zones == data,
        _ if ends("would stop the store until it is back") => {
            zones.iter().all(|zone| may_stop_shard(seen, zone))
        }
        _ if ends("would make uploads fail until it is back") => {
            zones.iter().all(|zone| may_stop_uploads(seen, Some(zone)))
        }
        _ if ends(" only") => seen.lags().any(|(zone, ..)| zones.iter().eq([&zone])),
        _ => false,
    }
}

/// Any voter that is not counted needs a finding, which `voters` checks.
fn may_stop_shard(seen: &Observation, zone: &str) -> bool {
    let mut shards = seen.report.health.shards.iter();
    !seen.knows_zones()
        || shards.any(|shard| {
            let current = shard.current.iter().copied().map(node_numbered);
            current.filter(|node| node.zone() != zone).count() <= shard.voters.len() / 2
        })
}

/// During a move, the report does not show the separate majorities of the two layouts.
fn may_stop_uploads(seen: &Observation, lost: Option<&str>) -> bool {
    let is_left =
        |node: &&&Node| !seen.may_refuse_blocks(node) && lost != Some(node.zone().as_str());
    let mut sets = seen.upload_sets().into_iter();
    seen.is_moving()
        || !seen.knows_zones()
        || sets.any(|set| set.iter().filter(is_left).count() <= set.len() / 2)
}
