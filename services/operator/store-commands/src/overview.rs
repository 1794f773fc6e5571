//! `overview`: the homes of the cluster with their nodes, links and applications, and what is
//! unsafe. The web console draws its map from it.

mod failures;
mod risks;

use crate::safety::Level;
use crate::status::{self, Collected, Freshness, Membership, finding_json};
use crate::{QUERY_TIMEOUT, buckets};
use console::report::{Answer, Report, insert};
use console::{ReadOnlyConsole, optional_with_timeout};
use failures::{Application, Scenario};
use protocol::cluster::NodeKey;
use protocol::membership::{Member, MemberState};
use protocol::message;
use protocol::paths::{Path, Route};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// `overview`.
pub(crate) async fn overview(console: &ReadOnlyConsole) -> Answer {
    let (collected, lacks_backup, stored, public) = tokio::join!(
        status::collect_with_logins(console, Freshness::Current),
        risks::lacks_backup(console),
        stored(console),
        risks::public_buckets(console)
    );
    let collected = collected?;
    let (assessment, node) = (&collected.assessment, &collected.node);
    let is_standalone = matches!(collected.membership, Membership::Alone { .. });
    let no_backup = lacks_backup.then(|| risks::no_backup(is_standalone));
    let summary = match &no_backup {
        Some(finding) if is_standalone && assessment.level == Level::Note => {
            finding.message.clone() + " " + &finding.remedy
        }
        _ if is_standalone && assessment.level == Level::Note => {
            message!(
                "standalone-works",
                "This node works. It has no replicas, so your data depends on its backups."
            )
        }
        _ => assessment.summary.clone(),
    };
    let mut findings = assessment.findings.clone();
    let level = no_backup.iter().map(|one| one.level).max();
    let state = match level.filter(|level| *level > assessment.level) {
        Some(level) => level.as_str(),
        None => assessment.state(),
    };
    findings.extend(no_backup.into_iter().chain(public));
    findings.extend(collected.outages.unknown_addresses());
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));

    let (nodes, applications) = (nodes(&collected), applications(&collected));
    let (homes, mut lines) = homes(&collected, &nodes, &applications);
    lines.insert(0, summary.to_string());
    lines.splice(..0, collected.outages.lines());
    lines.extend(status::lines(&findings));
    lines.extend(
        collected
            .is_incomplete
            .then(|| status::INCOMPLETE.to_owned()),
    );
    let copies = match &collected.membership {
        Membership::Cluster(safety) => safety.health.layout.as_ref().map(|one| one.placed.copies),
        _ => is_standalone.then_some(1),
    };
    let fields = json!({
        "node": node.name(), "state": state, "summary": summary.as_str(), "summary_coded": summary.coded(), "standalone": is_standalone,
        "copies": copies, "stored": stored, "last_backup_ms": node.get("last_backup_ms"),
        "homes": homes, "nodes": nodes, "links": links(&node.members, &collected.routes),
        "applications": Value::from_iter(applications.iter().map(Application::to_json)),
        "offline": collected.outages.to_json(), "incomplete": collected.is_incomplete,
        "findings": Value::from_iter(findings.iter().map(finding_json)),
    });
    Ok(Report::Page(vec![Report::Lines(lines)], fields))
}

/// The totals of all buckets; `None` if reading them takes too long.
async fn stored(console: &ReadOnlyConsole) -> Option<Value> {
    let totals = optional_with_timeout(QUERY_TIMEOUT, buckets::listing::totals(console)).await?;
    Some(json!({"buckets": totals.buckets, "objects": totals.objects, "bytes": totals.bytes}))
}

/// The rows of `status`, or what membership knows if there are none.
fn nodes(collected: &Collected) -> Vec<Value> {
    let members = &collected.node.members;
    let Membership::Cluster(safety) = &collected.membership else {
        let usage = match &collected.membership {
            Membership::Alone { disk, .. } => disk.as_ref().ok().map(|(usage, _)| usage),
            _ => None,
        };
        let row = |member: &Member| {
            let is_online = member.state == MemberState::Alive;
            json!({
                "node": member.name, "zone": member.zone, "online": is_online,
                "state": if is_online { "alive" } else { "gone" }, "gateway": member.capacity_bytes == 0,
                "address": member.mesh, "version": member.version, "behind": null,
                "disk_bytes": usage.map(|usage| usage.capacity_bytes),
                "used_bytes": usage.map(|usage| usage.capacity_bytes.saturating_sub(usage.free_bytes)),
                "partitions": usage.map(|_| protocol::placement::PARTITIONS),
            })
        };
        let current = members.iter().filter(|one| one.state != MemberState::Left);
        return current.map(row).collect();
    };
    let (_, mut rows) = status::rows(safety, members, &[]);
    for row in &mut rows {
        let partitions = safety.health.layout.as_ref().map(|layout| {
            let mut holders = layout.placed.holders.iter();
            let index = holders.position(|holder| holder.key.to_string() == text(row, "key"));
            index.map_or(0, |index| layout.placed.partitions_of(index))
        });
        let state = text(row, "state").trim_end_matches(", gateway").to_owned();
        insert(row, "online", state == "alive");
        insert(row, "state", state);
        insert(row, "partitions", partitions);
    }
    rows
}

fn text<'a>(row: &'a Value, name: &str) -> &'a str {
    row.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn is_online(row: &Value) -> bool {
    row.get("online") == Some(&Value::Bool(true))
}

/// How this node, which is the first member, reaches each other one.
fn links(members: &[Member], routes: &BTreeMap<NodeKey, Route>) -> Vec<Value> {
    let Some((own, others)) = members.split_first() else {
        return Vec::new();
    };
    let link = |member: &Member| {
        let route = routes.get(&member.key);
        let route = route.filter(|_| member.state != MemberState::Gone);
        let (path, relay) = match route.map(|route| &route.path) {
            None => ("none", None),
            Some(Path::Direct(_)) => ("direct", None),
            Some(Path::Reverse) => ("reverse", None),
            Some(Path::Relayed(key)) => ("relayed", members.iter().find(|one| one.key == *key)),
        };
        json!({
            "from": own.name, "to": member.name, "path": path, "relay": relay.map(|relay| &relay.name),
            "round_trip_ms": route.map(|route| f64::from(route.round_trip_us) / 1_000.0),
        })
    };
    let others = others.iter().filter(|one| one.state != MemberState::Left);
    others.map(link).collect()
}

fn applications(collected: &Collected) -> Vec<Application<'_>> {
    let local = collected
        .servers
        .places()
        .map(|(name, node, zone)| Application {
            name,
            node: Some(node),
            zone: Some(zone),
            is_serving: None,
            standbys: Vec::new(),
        });
    let replicated = collected.applications.places().into_iter();
    let replicated = replicated.map(|(status, zone, standbys)| Application {
        name: &status.name,
        node: status.node.as_deref(),
        zone,
        is_serving: Some(status.is_serving),
        standbys,
    });
    replicated.chain(local).collect()
}

/// Each zone in JSON, and the same as lines of text.
fn homes(
    collected: &Collected,
    nodes: &[Value],
    applications: &[Application<'_>],
) -> (Vec<Value>, Vec<String>) {
    let (mut homes, mut lines) = (Vec::new(), Vec::new());
    for zone in BTreeSet::from_iter(nodes.iter().map(|row| text(row, "zone"))) {
        let here = || nodes.iter().filter(move |row| text(row, "zone") == zone);
        let names = Vec::from_iter(here().map(|row| text(row, "node")));
        let scenario = Scenario::of_zone(zone, collected, applications);
        lines.push(String::new());
        lines.push(format!("If zone {zone} ({}) is lost:", names.join(", ")));
        lines.extend(scenario.sentences().iter().map(|one| format!("  {one}")));
        let running = applications.iter().filter(|one| one.zone == Some(zone));
        homes.push(json!({
            "zone": zone, "online": here().any(is_online), "nodes": names,
            "applications": Vec::from_iter(running.map(|one| one.name)), "if_lost": scenario.to_json(),
        }));
    }
    (homes, lines)
}
