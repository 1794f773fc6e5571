//! `status`: how safe the data of the cluster is and what to do, then every node, then this node.

use crate::backup_times;
use crate::certificate_status::Survey;
use crate::disk;
use crate::reach;
use crate::router;
use crate::safety::{self, Assessment, Finding, Level};
use crate::servers::Servers;
use console::report::{Answer, CommandError, Report, format_bytes, format_duration, format_past};
use console::status::NodeStatus as NodeOwnStatus;
use console::{Console, exclusion, unexpected_answer};
use protocol::block::Usage;
use protocol::cluster::{NodeEntry, NodeStatus};
use protocol::damage::Damage;
use protocol::health::{Health, NodeReport, Safety, Sealing};
use protocol::membership::{Member, MemberState};
use protocol::metadata::{HEALTH_WITHIN_MS, Operation, Reply};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// How long metadata may take: the time that it allows the other nodes, and one second more.
const METADATA_WITHIN: Duration = Duration::from_millis(HEALTH_WITHIN_MS + 1_000);

/// A new leader hears from all voters that it reaches within this time.
const HANDED_OVER_WITHIN: Duration = Duration::from_millis(500);

/// The maximum number of findings for alerts, so that they fit in a message.
const FINDINGS_MAX: usize = 100;

const COLUMNS: &[&str] = &[
    "zone",
    "node",
    "state",
    "address",
    "disk",
    "behind",
    "last_scrub",
    "links",
    "version",
    "heard",
];

/// What this node belongs to.
enum Membership {
    /// Nothing: it is a single node, or membership does not answer.
    Alone,
    /// No cluster any more; [`console::status::NodeStatus::exclusion`] says why.
    Excluded,
    /// A cluster in this state.
    Cluster(Box<Safety>),
    /// A cluster whose state is not known, for this reason.
    Unknown(String),
}

async fn membership(console: &Console, status: &mut NodeOwnStatus) -> Membership {
    let [own, _, ..] = status.members.as_slice() else {
        return match status.exclusion {
            Some(_) => Membership::Excluded,
            None => Membership::Alone,
        };
    };
    if status.exclusion.is_some() {
        return Membership::Excluded;
    }
    match settled_health(console).await {
        Ok(safety) => {
            status.exclusion = exclusion::from_other_nodes(&own.key, &safety.health);
            match status.exclusion {
                Some(_) => Membership::Excluded,
                None => Membership::Cluster(Box::new(safety)),
            }
        }
        Err(error) => Membership::Unknown(error.reason()),
    }
}

/// Facts and findings about backups, certificates, the router and the external reachability tests.
async fn surroundings(console: &Console) -> (Vec<(&'static str, Value)>, Vec<Finding>) {
    let (clocks, policies, backups, survey, ports, tests) = tokio::join!(
        crate::clock::findings(console),
        crate::policy_status::findings(console),
        backup_times::read(console),
        Survey::recent(console),
        router::ports(console),
        reach::recent(console)
    );
    let mut facts: Vec<_> = survey.facts().collect();
    facts.extend(
        backups
            .as_ref()
            .map(|times| ("last_backup_ms", times.last_ms.into())),
    );
    facts.extend(router::facts(&ports).map(|ports| ("router", ports)));
    if !tests.is_empty() {
        facts.push(("public", tests.iter().map(reach::sentence).collect()));
        facts.push(("public_hosts", tests.iter().map(reach::facts).collect()));
    }
    let overdue = Vec::from_iter(backup_times::overdue(backups, runtime::unix_ms()));
    (
        facts,
        [
            overdue,
            survey.findings,
            router::findings(&ports),
            reach::findings(&tests),
            clocks,
            policies,
        ]
        .concat(),
    )
}

/// `status`.
pub(crate) async fn status(console: &Console) -> Answer {
    let (status, disk, (facts, notes), servers) = tokio::join!(
        console::status::of_node(console),
        disk::read(console),
        surroundings(console),
        Servers::read(console)
    );
    let mut status = status?;
    for (name, value) in facts {
        status.add(name, value);
    }
    let usage = disk.as_ref().ok().map(|(usage, _)| *usage);
    status.add("disk", disk::facts(disk));
    let (parts, cluster) = match membership(console, &mut status).await {
        Membership::Excluded => return Ok(status.report()),
        Membership::Alone => {
            let (assessment, damage) = alone(console, status.name(), usage).await;
            if damage.blocks > 0 {
                status.add("damaged_objects", damaged_objects(&damage));
            }
            let assessment = servers.amend(assessment).with_notes(notes);
            if assessment.findings.is_empty() {
                return Ok(status.report());
            }
            let findings = assessment.findings.iter().map(facts_of);
            status.add("findings", findings.collect());
            return Ok(status.report_after(vec![Report::Lines(lines(&assessment.findings))], None));
        }
        Membership::Cluster(facts) => cluster(
            &facts,
            &status.members,
            servers.assess(&facts).with_notes(notes),
        ),
        Membership::Unknown(reason) => {
            let line = format!("The state of the cluster is not known: {reason}");
            (vec![Report::Lines(vec![line])], json!({"unknown": reason}))
        }
    };
    Ok(status.report_after(parts, Some(cluster)))
}

/// `findings`: the findings that trigger alerts.
pub(crate) async fn findings(console: &Console) -> Answer {
    let mut status = console::status::of_node(console).await?;
    let servers = Servers::read(console).await;
    let assessment = match membership(console, &mut status).await {
        Membership::Alone => {
            let usage = disk::usage(console).await.ok();
            servers.amend(alone(console, status.name(), usage).await.0)
        }
        Membership::Cluster(facts) => servers.assess(&facts),
        Membership::Excluded => {
            let excluded = status.exclusion.as_ref();
            let (what, todo) = excluded.map_or(("", ""), |one| (one.what, one.todo));
            servers.amend(Assessment::of(Finding {
                level: Level::OutOfReach,
                subject: "excluded".into(),
                what: what.into(),
                todo: todo.into(),
            }))
        }
        Membership::Unknown(reason) => servers.amend(Assessment::of(Finding {
            level: Level::Degraded,
            subject: "unknown".into(),
            what: format!("The state of the cluster is not known: {reason}."),
            todo: "See `trousseau services` on this node.".into(),
        })),
    };
    let assessment = assessment.with_notes(surroundings(console).await.1);
    let told = assessment.findings.iter();
    let told = told.filter(|finding| !finding.subject.is_empty());
    let told = told.take(FINDINGS_MAX).map(|finding| {
        let mut facts = facts_of(finding);
        if let Some(facts) = facts.as_object_mut() {
            facts.insert("subject".into(), finding.subject.clone().into());
        }
        facts
    });
    Ok(Report::Facts(json!({
        "node": status.name(), "summary": assessment.summary, "findings": told.collect::<Vec<_>>(),
    })))
}

/// Assesses a single node by its disk. If the block-store does not respond, there is no assessment,
/// and the node's facts say why.
async fn alone(console: &Console, name: &str, usage: Option<Usage>) -> (Assessment, Damage) {
    let Some(usage) = usage else {
        return Default::default();
    };
    let assessment = safety::assess_one(name, usage, false, Damage::default());
    if assessment.findings.is_empty() {
        return (assessment, Damage::default());
    }
    let Ok(Safety {
        backlog, damage, ..
    }) = read_safety(console).await
    else {
        return (assessment, Damage::default());
    };
    // Read again, because metadata has just discarded the damage of deleted objects.
    let usage = disk::usage(console).await.unwrap_or(usage);
    let is_capped = backlog.nodes.iter().any(|node| node.is_capped);
    (
        safety::assess_one(name, usage, is_capped, damage.clone()),
        damage,
    )
}

fn damaged_objects(damage: &Damage) -> Value {
    let objects = damage.named.iter().map(|object| {
        let version = object.version.map(|version| version.to_string());
        json!({"bucket": object.bucket, "key": object.key, "version": version})
    });
    objects.collect()
}

/// Like [`read_safety`]. If all nodes respond but a shard is missing its leader or a voter,
/// leadership may just be moving, so the facts are read again a moment later.
async fn settled_health(console: &Console) -> Result<Safety, CommandError> {
    let first = read_safety(console).await?;
    let is_whole = first
        .health
        .shards
        .iter()
        .all(|shard| shard.leader.is_some() && shard.current.len() >= shard.voters.len());
    if is_whole || first.health.nodes.iter().any(|node| node.silent.is_some()) {
        return Ok(first);
    }
    tokio::time::sleep(HANDED_OVER_WITHIN).await;
    read_safety(console).await
}

/// As [`read_safety`], without backlog and damage.
pub(crate) async fn health(console: &Console) -> Result<Health, CommandError> {
    Ok(read_safety(console).await?.health)
}

/// Metadata's facts about the cluster, within a bounded time.
async fn read_safety(console: &Console) -> Result<Safety, CommandError> {
    match timeout(METADATA_WITHIN, console.read(Operation::Safety)).await {
        Ok(Ok(Reply::Safety(safety))) => Ok(*safety),
        Ok(Ok(_)) => Err(unexpected_answer("metadata")),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(CommandError::Failed(
            "metadata of this node does not answer; see `trousseau services` and `trousseau logs metadata`".into(),
        )),
    }
}

fn cluster(safety: &Safety, members: &[Member], assessment: Assessment) -> (Vec<Report>, Value) {
    let health = &safety.health;
    let rows = rows(safety, members);
    let head = match assessment.level {
        Level::Unknown if !assessment.is_catching_up => assessment.summary.clone(),
        _ => format!(
            "The cluster is {}. {}",
            assessment.state(),
            assessment.summary
        ),
    };
    let mut parts = vec![
        Report::Lines(vec![head, String::new()]),
        Report::Table(COLUMNS, rows.clone()),
    ];
    let lines = lines(&assessment.findings);
    if !lines.is_empty() {
        parts.push(Report::Lines(lines));
    }
    let findings: Vec<Value> = assessment.findings.iter().map(facts_of).collect();
    let shards = health.shards.iter().map(|shard| {
        json!({
            "shard": shard.shard, "leader": shard.leader.map(|number| name(health, number)), "wanted": shard.wanted,
            "voters": names(health, &shard.voters), "current": names(health, &shard.current),
        })
    });
    let (data, service) = (&assessment.data, &assessment.service);
    let is_complete = !data.unknown && !service.unknown && assessment.level != Level::OutOfReach;
    let lag = safety.backlog.zones.iter().map(|lag| {
        json!({
            "zone": lag.zone, "blocks": lag.amount.blocks, "bytes": lag.amount.bytes, "age_ms": lag.amount.age_ms,
            "metadata_changes": lag.entries,
        })
    });
    let facts = json!({
        "in_one_zone": lag.collect::<Vec<_>>(), "damaged_objects": damaged_objects(&safety.damage),
        "losses": {"data": data.zones, "service": service.zones, "complete": is_complete},
        "state": assessment.state(), "safe": assessment.is_safe(), "done": assessment.settled,
        "summary": assessment.summary, "findings": findings, "nodes": rows, "shards": shards.collect::<Vec<_>>(),
        "copies": health.layout.as_ref().map(|layout| layout.placed.copies), "unreadable_blocks": health.unreadable,
    });
    (parts, facts)
}

pub(crate) fn lines(findings: &[Finding]) -> Vec<String> {
    findings
        .iter()
        .flat_map(|finding| {
            let todo = match finding.todo.as_str() {
                "" => None,
                todo => Some(format!("  -> {todo}")),
            };
            [String::new(), finding.what.clone()]
                .into_iter()
                .chain(todo)
        })
        .collect()
}

pub(crate) fn facts_of(finding: &Finding) -> Value {
    let level = match finding.level {
        Level::Note => "note",
        level => level.as_str(),
    };
    json!({"level": level, "what": finding.what, "do": finding.todo})
}

fn name(health: &Health, number: u64) -> String {
    let entry = health
        .numbered(number)
        .and_then(|node| health.entry(&node.key));
    entry.map_or_else(|| number.to_string(), |entry| entry.name.clone())
}

fn names(health: &Health, numbers: &[u64]) -> Vec<String> {
    numbers.iter().map(|number| name(health, *number)).collect()
}

/// The rows of all nodes, sorted by zone and name.
fn rows(safety: &Safety, members: &[Member]) -> Vec<Value> {
    let health = &safety.health;
    let mut rows: Vec<(String, String, Value)> = health
        .nodes
        .iter()
        .filter_map(|node| {
            let entry = health.entry(&node.key)?;
            let row = row(safety, node, entry, members);
            Some((entry.zone.clone(), entry.name.clone(), row))
        })
        .collect();
    rows.sort_by(|(zone, name, _), (other_zone, other, _)| (zone, name).cmp(&(other_zone, other)));
    rows.into_iter().map(|(_, _, row)| row).collect()
}

fn row(safety: &Safety, node: &NodeReport, entry: &NodeEntry, members: &[Member]) -> Value {
    let health = &safety.health;
    let member = members.iter().find(|member| member.key == node.key);
    let report = node.said.as_ref();
    let usage = report.and_then(|report| report.usage.as_ref().ok());
    let leads = health
        .shards
        .iter()
        .filter(|shard| shard.leader == Some(node.number));
    let scrubbed_ms = report.map_or(0, |report| report.scrubbed_ms);
    let links = match report.and_then(|report| report.sealing) {
        Some(Sealing::Kernel) => Some("kernel TLS"),
        Some(Sealing::Relay) => Some("relay"),
        None => None,
    };
    let heard = match (&node.silent, report) {
        (None, _) => "now".into(),
        (Some(_), Some(report)) => format!("{} ago", format_duration(report.ago_ms)),
        (Some(_), None) => "not since the start".into(),
    };
    let used = usage.map(|usage| usage.capacity_bytes.saturating_sub(usage.free_bytes));
    let disk = usage.zip(used).map(|(usage, used)| {
        format!(
            "{} of {}",
            format_bytes(used),
            format_bytes(usage.capacity_bytes)
        )
    });
    json!({
        "zone": entry.zone, "node": entry.name, "state": state(node, entry, member), "gateway": entry.capacity_bytes == 0,
        "address": member.map_or(&entry.mesh, |member| &member.mesh), "disk": disk,
        "disk_bytes": usage.map(|usage| usage.capacity_bytes), "used_bytes": used,
        "capacity": match entry.capacity_bytes { 0 => "none".into(), bytes => format_bytes(bytes) }, "capacity_bytes": entry.capacity_bytes,
        "leads": leads.map(|shard| shard.shard).collect::<Vec<u16>>(),
        "behind": node.lacking_blocks, "behind_bytes": safety::lacking_bytes(node, &safety.backlog), "owes": usage.map(|usage| usage.behind),
        "damaged": usage.map(|usage| usage.damaged),
        "last_scrub": time_since(scrubbed_ms), "scrubbed_ms": (scrubbed_ms > 0).then_some(scrubbed_ms), "links": links,
        "version": member.map(|member| member.version.clone()).filter(|version| !version.is_empty()),
        "heard": heard, "silent": node.silent, "key": node.key.to_string(),
    })
}

fn state(node: &NodeReport, entry: &NodeEntry, member: Option<&Member>) -> String {
    let state = match (entry.standing, member.map(|member| member.state)) {
        (NodeStatus::Revoked, _) => "revoked",
        (NodeStatus::Left, _) | (_, Some(MemberState::Left)) => "left",
        (_, Some(MemberState::Suspect)) => "suspect",
        (_, Some(MemberState::Gone) | None) => "gone",
        // Membership reaches it, but its metadata does not answer.
        (_, Some(MemberState::Alive)) if node.silent.is_some() => "no answer",
        (_, Some(MemberState::Alive)) => "alive",
    };
    match entry.capacity_bytes {
        0 => format!("{state}, gateway"),
        _ => state.into(),
    }
}

fn time_since(at_ms: u64) -> String {
    match at_ms {
        0 => "not yet".into(),
        at_ms => format_past(at_ms),
    }
}
