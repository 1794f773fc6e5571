//! `status`: what is offline, data safety with advice, a table of all nodes, and this node's details.

use crate::QUERY_TIMEOUT;
use crate::applications::crash_loops::CrashLoops;
use crate::applications::findings::Applications;
use crate::backup_times;
use crate::buckets;
use crate::disk;
use crate::disks::state::Disks;
use crate::outages::{Outages, endpoints};
use crate::progress::Progress;
use crate::reach;
use crate::router;
use crate::safety::{self, Assessment, Finding, Kind, Level};
use crate::servers::Servers;
use console::exclusion::{self, Exclusion};
use console::report::{
    Answer, CommandError, Report, format_bytes, format_duration, format_limit, format_past, insert,
    insert_message, part,
};
use console::status::NodeStatus as OwnStatus;
use console::{ReadOnlyConsole, optional_with_timeout};
use protocol::backlog::{Backlog, ReplicaProgress};
use protocol::cluster::{NodeEntry, NodeKey, NodeStatus};
use protocol::damage::Damage;
use protocol::health::{Health, NodeReport, Safety, Sealing};
use protocol::membership::{Member, MemberState};
use protocol::message;
use protocol::message::Message;
use protocol::metadata::{HEALTH_TIMEOUT_MS, request};
use protocol::paths::Route;
use protocol::text::count;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for metadata: its own timeout for polling the other nodes, plus one second.
const METADATA_TIMEOUT: Duration = Duration::from_millis(HEALTH_TIMEOUT_MS + 1_000);

/// All reachable voters respond to a new leader within this time.
const HANDOVER_DELAY: Duration = Duration::from_millis(500);

/// The warning for [`Collected::is_incomplete`].
pub(crate) const INCOMPLETE: &str =
    "Some checks have not finished, so this report may omit problems.";

const COLUMNS: &[&str] = &[
    "zone",
    "node",
    "state",
    "address",
    "blocks",
    "disk_free_bytes",
    "behind",
    "last_scrub",
    "links",
    "version",
    "last_seen",
];

/// How current the slow checks must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// For an operator.
    Current,
    /// For alerts and metrics, which ask every few seconds. Earlier results may be reused.
    Periodic,
}

/// This node's membership status, with what is known about its cluster.
pub(crate) enum Membership {
    /// The node is standalone, or neither membership nor metadata responds.
    Alone {
        disk: disk::Disk,
        /// If metadata does not respond, the following fields are empty.
        is_metadata_silent: bool,
        backlog: Backlog,
        damage: Damage,
        is_in_volume_reserve: bool,
    },
    /// The node is excluded from its cluster, for this reason.
    Excluded(Exclusion),
    /// A cluster in this state.
    Cluster(Box<Safety>),
    /// A cluster whose state is not known, for this reason.
    Unknown(Message),
}

impl Membership {
    async fn read(console: &ReadOnlyConsole, node: &OwnStatus) -> Self {
        if let Some(exclusion) = &node.exclusion {
            return Self::Excluded(exclusion.clone());
        }
        let [own, _, ..] = node.members.as_slice() else {
            // Query metadata before the disk, because that query clears the damage records of
            // deleted objects.
            let safety = read_safety(console).await;
            let has_peers = safety.as_ref().is_ok_and(|one| one.health.nodes.len() > 1);
            if has_peers && node.members.is_empty() {
                return Self::Unknown(message!(
                    "membership-silent",
                    "membership of this node does not answer; see `trousseau logs membership`"
                ));
            }
            let safety =
                safety.map(|one| (one.backlog, one.damage, !one.in_volume_reserve.is_empty()));
            let is_metadata_silent = safety.is_err();
            let (backlog, damage, is_in_volume_reserve) = safety.unwrap_or_default();
            let disk = disk::read(console).await;
            return Self::Alone {
                disk,
                is_metadata_silent,
                backlog,
                damage,
                is_in_volume_reserve,
            };
        };
        match settled_safety(console, &node.members).await {
            Ok(safety) => match exclusion::from_other_nodes(&own.key, &safety) {
                Some(exclusion) => Self::Excluded(exclusion),
                None => Self::Cluster(Box::new(safety)),
            },
            Err(error) => Self::Unknown(error.message()),
        }
    }

    /// The progress of the replicas on all nodes that respond, unless every shard is healthy.
    async fn replicas(&self, console: &ReadOnlyConsole) -> Vec<ReplicaProgress> {
        let Self::Cluster(safety) = self else {
            return Vec::new();
        };
        let health = &safety.health;
        let is_healthy = health.shards.iter().all(|one| {
            one.leader.is_some()
                && one.current == one.voters
                && one.voters.len() == usize::from(one.wanted)
        });
        if is_healthy {
            return Vec::new();
        }
        let online = health.nodes.iter().filter(|node| node.silent.is_none());
        let others = online.map(|node| node.number).collect();
        let query = console.read(request::GetReplicaProgress { others });
        optional_with_timeout(METADATA_TIMEOUT, query)
            .await
            .unwrap_or_default()
    }

    /// Assesses the store. For `noun` and `relay_zone`, see [`safety::assess_with`].
    fn assess(
        &self,
        node: &OwnStatus,
        noun: &Message,
        relay_zone: Option<&str>,
        replicas: &[ReplicaProgress],
    ) -> Assessment {
        match self {
            Self::Alone {
                disk,
                backlog,
                damage,
                is_in_volume_reserve,
                ..
            } => {
                // Without the block-store there is no assessment; the node's own status says why.
                let Ok((usage, _)) = disk else {
                    return Assessment::default();
                };
                let is_capped = backlog.nodes.iter().any(|node| node.is_capped);
                safety::assess_single_node(
                    node.name(),
                    *usage,
                    is_capped,
                    *is_in_volume_reserve,
                    damage.clone(),
                )
            }
            Self::Cluster(safety) => {
                safety::assess_with(safety, noun, relay_zone, &node.members, replicas)
            }
            Self::Excluded(exclusion) => Assessment::of(Finding {
                kind: Kind::new("excluded"),
                level: Level::Unavailable,
                subject: "excluded".into(),
                message: exclusion.what.clone(),
                remedy: exclusion.todo.clone(),
            }),
            Self::Unknown(reason) => Assessment::of(Finding {
                kind: Kind::new("state-unknown"),
                level: Level::Degraded,
                subject: "unknown".into(),
                message: message!(
                    "state-unknown",
                    "The state of the cluster is not known: {reason}.",
                    reason
                ),
                remedy: message!(
                    "state-unknown-advice",
                    "See `trousseau service list` on this node."
                ),
            }),
        }
    }
}

/// Everything that `status` knows.
pub(crate) struct Collected {
    pub(crate) node: OwnStatus,
    pub(crate) membership: Membership,
    replicas: Vec<ReplicaProgress>,
    pub(crate) assessment: Assessment,
    /// The zones whose loss would lose objects. The assessment also counts the data of servers.
    pub(crate) object_losses: safety::Losses,
    pub(crate) servers: Servers,
    pub(crate) applications: Applications,
    pub(crate) routes: BTreeMap<NodeKey, Route>,
    pub(crate) outages: Outages,
    /// A check has not finished, so findings may be missing.
    pub(crate) is_incomplete: bool,
}

/// Collects and assesses the state for `status` and for alerts, so that both agree.
pub(crate) async fn collect(
    console: &ReadOnlyConsole,
    freshness: Freshness,
) -> Result<Collected, CommandError> {
    let work = console::track_timeouts(Box::pin(read_and_assess(console, freshness)));
    let (collected, has_timed_out) = ReadOnlyConsole::with_monitor_scope(work).await;
    let mut collected = collected?;
    collected.is_incomplete |= has_timed_out;
    Ok(collected)
}

/// Like [`collect`], with the findings that raise no alert.
pub(crate) async fn collect_with_logins(
    console: &ReadOnlyConsole,
    freshness: Freshness,
) -> Result<Collected, CommandError> {
    let logins = Box::pin(crate::closed_logins::findings(console, freshness));
    let (collected, (logins, has_timed_out)) =
        tokio::join!(collect(console, freshness), console::track_timeouts(logins));
    let mut collected = collected?;
    collected.is_incomplete |= has_timed_out;
    collected.assessment.findings.extend(logins);
    Ok(collected)
}

async fn read_and_assess(
    console: &ReadOnlyConsole,
    freshness: Freshness,
) -> Result<Collected, CommandError> {
    let store = async {
        let node = console::status::of_node(console).await?;
        let (membership, reports) = tokio::join!(
            Membership::read(console, &node),
            Box::pin(endpoints::Reports::read(console))
        );
        Ok::<_, CommandError>((membership, reports, node))
    };
    let (store, (fields, notes), servers, applications, crash_loops, paths, disks, hidden_sites) = tokio::join!(
        store,
        auxiliary_checks(console, freshness),
        Servers::read(console, freshness),
        Applications::read(console),
        CrashLoops::read(console),
        console::status::paths(console),
        Disks::of_status(console),
        crate::site_owners::hidden::findings(console)
    );
    let (membership, reports, mut node) = store?;
    for (name, value) in fields
        .into_iter()
        .chain(applications.to_json().map(|all| ("applications", all)))
    {
        node.add(name, value);
    }
    if !disks.extra.is_empty() {
        node.add("disks", disks.rows().into());
    }
    let relay_zone = paths.only_relay.as_ref().map(|relay| relay.zone.as_str());
    let replicas = membership.replicas(console).await;
    let store = membership.assess(&node, &servers.noun(), relay_zone, &replicas);
    let object_losses = store.data.clone();
    let mut assessment = applications.amend(crash_loops.amend(servers.amend(disks.amend(store))));
    assessment
        .findings
        .extend(paths.only_relay.map(crate::relaying::finding));
    let encryption = node.encryption.as_ref();
    assessment
        .findings
        .extend(encryption.and_then(crate::disk_encryption::finding));
    let unconfirmed = node.rollback_at_ms.map(crate::unconfirmed_config::finding);
    assessment.findings.extend(unconfirmed);
    assessment.findings.extend(notes);
    assessment.findings.extend(hidden_sites);
    let mut collected = Collected {
        is_incomplete: matches!(
            membership,
            Membership::Unknown(_)
                | Membership::Alone {
                    is_metadata_silent: true,
                    ..
                }
        ),
        node,
        membership,
        replicas,
        assessment,
        object_losses,
        servers,
        applications,
        routes: paths.routes,
        outages: Outages::default(),
    };
    collected.outages = Outages::assess(console, &collected, &reports, &crash_loops);
    Ok(collected)
}

/// Output fields and notes that are unrelated to replication: drives, backups, certificates, port
/// forwarding, reachability, clocks and policies.
async fn auxiliary_checks(
    console: &ReadOnlyConsole,
    freshness: Freshness,
) -> (Vec<(&'static str, Value)>, Vec<Finding>) {
    let (
        settings,
        clocks,
        policies,
        backups,
        (schedule, failed_backups),
        imports,
        survey,
        ports,
        tests,
        (drive_health, drives),
    ) = tokio::join!(
        crate::cluster_settings::findings(console),
        crate::clock::findings(console),
        crate::policy_status::findings(console, freshness),
        optional_with_timeout(QUERY_TIMEOUT, console.read(request::BackupTimes)),
        crate::scheduled_backups::status(console),
        optional_with_timeout(QUERY_TIMEOUT, crate::imports::findings(console)),
        Box::pin(crate::certificate_survey::summary(console, freshness)),
        router::ports(console),
        reach::recent_public(console),
        crate::drives::status(console)
    );
    let backups = backups.flatten();
    let mut fields: Vec<_> = survey.fields().collect();
    fields.extend(
        backups
            .iter()
            .map(|at| ("last_backup_ms", at.last_ms.into())),
    );
    fields.extend(schedule);
    fields.extend(drive_health);
    fields.extend(router::to_json(&ports).map(|ports| ("router", ports)));
    if !tests.is_empty() {
        fields.push(("public", tests.iter().map(reach::sentence).collect()));
        fields.push(("public_hosts", tests.iter().map(reach::to_json).collect()));
    }
    let overdue = Vec::from_iter(backup_times::overdue(backups, runtime::unix_ms()));
    let (ports, tests) = (router::findings(&ports, &tests), reach::findings(&tests));
    let notes = [
        drives,
        failed_backups,
        overdue,
        imports.unwrap_or_default(),
        survey.findings,
        ports,
        tests,
        clocks,
        policies,
        settings,
    ];
    (fields, notes.concat())
}

/// `status`.
pub(crate) async fn status(console: &ReadOnlyConsole, freshness: Freshness) -> Answer {
    let Collected {
        mut node,
        membership,
        replicas,
        assessment,
        outages,
        is_incomplete,
        ..
    } = collect_with_logins(console, freshness).await?;
    let risks = outages.risks();
    node.add("offline", outages.to_json());
    node.add("offline_if_lost", risks.iter().map(finding_json).collect());
    let disk = match &membership {
        Membership::Alone { disk, .. } => disk::to_json(disk),
        _ => disk::to_json(&disk::read(console).await),
    };
    node.add("disk", disk);
    let (mut parts, cluster) = match membership {
        Membership::Excluded(exclusion) => {
            node.exclusion = Some(exclusion);
            return Ok(node.report());
        }
        Membership::Alone { disk, damage, .. } => {
            if damage.blocks > 0 {
                node.add("damaged_objects", damaged_objects(&damage));
            }
            // Skip the blank line before the first finding.
            let mut verdict = Vec::from_iter(lines(&assessment.findings).into_iter().skip(1));
            if !assessment.findings.is_empty() {
                let findings = assessment.findings.iter().map(finding_json);
                node.add("findings", findings.collect());
            } else if node.is_ready() && disk.is_ok() && !node.members.is_empty() {
                verdict.push("This node is ready, and no problem was found. It has no replicas, so keep backups.".into());
            } else {
                verdict
                    .push("This node is not fully working; see `trousseau service list`.".into());
            }
            (vec![Report::Lines(verdict)], None)
        }
        Membership::Cluster(safety) => {
            let (parts, fields) = cluster(&safety, &node.members, &replicas, assessment);
            (parts, Some(fields))
        }
        Membership::Unknown(reason) => {
            let line = format!("The state of the cluster is not known: {reason}");
            (
                vec![Report::Lines(vec![line])],
                Some(json!({"unknown": reason.as_str()})),
            )
        }
    };
    if let Some(Report::Lines(verdict)) = parts.first_mut() {
        verdict.splice(..0, outages.lines());
    }
    parts.push(Report::Lines(lines(&risks)));
    if is_incomplete {
        parts.push(Report::Lines(vec![String::new(), INCOMPLETE.into()]));
        node.add("incomplete", true.into());
    }
    Ok(node.report_after(parts, cluster))
}

/// Human-readable `status`, with the total size of all objects after the summary. The total is left
/// out if a shard does not respond in time.
pub(crate) async fn with_usage(console: &ReadOnlyConsole) -> Answer {
    let sum = buckets::listing::totals(console);
    let (mut report, sum) = tokio::join!(
        status(console, Freshness::Current),
        optional_with_timeout(QUERY_TIMEOUT, sum)
    );
    if let (Ok(Report::Page(parts, _)), Some(sum)) = (&mut report, sum)
        && let Some(Report::Lines(verdict)) = parts.first_mut()
    {
        let (objects, size) = (count(sum.objects, "object"), format_bytes(sum.bytes));
        verdict.extend([
            String::new(),
            format!("Stored: {objects}, {size} (without replicas)."),
        ]);
    }
    report
}

fn damaged_objects(damage: &Damage) -> Value {
    let objects = damage.named.iter().map(|object| {
        let version = object.version.map(|version| version.to_string());
        json!({"bucket": object.bucket, "key": object.key, "version": version})
    });
    objects.collect()
}

/// Like [`read_safety`]. If a shard is missing its leader or a voter, or a block-store or a node is
/// late, the state is read again a moment later. Leadership may just be moving, and the process may
/// just be busy. A node that gossip misses, too, is not waited for.
async fn settled_safety(
    console: &ReadOnlyConsole,
    members: &[Member],
) -> Result<Safety, CommandError> {
    let first = read_safety(console).await?;
    let mut shards = first.health.shards.iter();
    let all_shards_healthy =
        shards.all(|one| one.leader.is_some() && one.current.len() >= one.voters.len());
    let nodes = first.health.nodes.iter();
    let mut reports = nodes.clone().filter_map(|node| node.said.as_ref());
    let mut silent = nodes.filter(|node| node.silent.is_some()).peekable();
    let is_settled =
        all_shards_healthy && silent.peek().is_none() && reports.all(|one| one.usage.is_ok());
    let is_alive = |node: &NodeReport| {
        let mut members = members.iter();
        members.any(|one| one.key == node.key && one.state == MemberState::Alive)
    };
    if is_settled || !silent.all(is_alive) {
        return Ok(first);
    }
    tokio::time::sleep(HANDOVER_DELAY).await;
    read_safety(console).await
}

/// Like [`read_safety`], without backlog and damage.
pub(crate) async fn health(console: &ReadOnlyConsole) -> Result<Health, CommandError> {
    Ok(read_safety(console).await?.health)
}

/// Reads the cluster's state from metadata, with a timeout.
pub(crate) async fn read_safety(console: &ReadOnlyConsole) -> Result<Safety, CommandError> {
    match timeout(METADATA_TIMEOUT, console.read(request::Safety)).await {
        Ok(safety) => Ok(*safety?),
        Err(_) => Err(CommandError::Coded(message!(
            "metadata-silent",
            "metadata of this node does not answer; see `trousseau service list` and `trousseau logs metadata`"
        ))),
    }
}

pub(crate) fn cluster(
    safety: &Safety,
    members: &[Member],
    replicas: &[ReplicaProgress],
    assessment: Assessment,
) -> (Vec<Report>, Value) {
    let health = &safety.health;
    let (table, rows) = rows(safety, members, replicas);
    let (state, summary) = (assessment.state(), &assessment.summary);
    let head = match assessment.level {
        Level::Unknown if !assessment.is_catching_up => summary.to_string(),
        _ => format!("The cluster is {state}. {summary}"),
    };
    let parts = vec![
        Report::Lines(vec![head]),
        Report::Lines(vec![String::new()]),
        Report::Table(COLUMNS, table),
        Report::Lines(lines(&assessment.findings)),
    ];
    let findings: Vec<Value> = assessment.findings.iter().map(finding_json).collect();
    let shards = health.shards.iter().map(|shard| {
        json!({
            "shard": shard.shard, "leader": shard.leader.map(|number| name(health, number)), "wanted": shard.wanted,
            "voters": names(health, &shard.voters), "current": names(health, &shard.current),
        })
    });
    let (data, service) = (&assessment.data, &assessment.service);
    let is_complete = !data.unknown && !service.unknown && assessment.level != Level::Unavailable;
    let lag = safety.backlog.zones.iter().map(|lag| {
        json!({
            "zone": lag.zone, "blocks": lag.amount.blocks, "bytes": lag.amount.bytes, "age_ms": lag.amount.age_ms,
            "metadata_changes": lag.entries,
        })
    });
    let fields = json!({
        "in_one_zone": lag.collect::<Vec<_>>(), "damaged_objects": damaged_objects(&safety.damage),
        "losses": {"data": data.zones, "service": service.zones, "complete": is_complete},
        "state": assessment.state(), "safe": assessment.is_safe(), "done": assessment.settled,
        "summary": summary.as_str(), "findings": findings, "nodes": rows, "shards": shards.collect::<Vec<_>>(),
        "copies": health.layout.as_ref().map(|layout| layout.placed.copies), "unreadable_blocks": health.unreadable,
    });
    (parts, fields)
}

pub(crate) fn lines(findings: &[Finding]) -> Vec<String> {
    let mut lines = Vec::new();
    for Finding {
        message, remedy, ..
    } in findings
    {
        lines.extend([String::new(), message.to_string()]);
        lines.extend((!remedy.is_empty()).then(|| format!("  -> {remedy}")));
    }
    lines
}

/// The level of a finding in JSON.
pub(crate) fn level_name(level: Level) -> &'static str {
    match level {
        Level::Note => "note",
        level => level.as_str(),
    }
}

pub(crate) fn finding_json(finding: &Finding) -> Value {
    let level = level_name(finding.level);
    let mut fields = json!({"level": level});
    insert_message(&mut fields, "what", Some(&finding.message));
    insert_message(&mut fields, "do", Some(&finding.remedy));
    for (name, value) in finding.kind.fields() {
        insert(&mut fields, name, value);
    }
    fields
}

fn name(health: &Health, number: u64) -> String {
    let node = health.numbered(number);
    let entry = node.and_then(|node| health.entry(&node.key));
    entry.map_or_else(|| number.to_string(), |entry| entry.name.clone())
}

fn names(health: &Health, numbers: &[u64]) -> Vec<String> {
    numbers.iter().map(|number| name(health, *number)).collect()
}

/// The rows of all nodes, sorted by zone and name: for the table, and for JSON.
pub(crate) fn rows(
    safety: &Safety,
    members: &[Member],
    replicas: &[ReplicaProgress],
) -> (Vec<Value>, Vec<Value>) {
    let health = &safety.health;
    let nodes = health.nodes.iter();
    let mut nodes = Vec::from_iter(nodes.filter_map(|node| Some((node, health.entry(&node.key)?))));
    nodes.sort_by_key(|&(_, entry)| (&entry.zone, &entry.name));
    let rows = nodes
        .into_iter()
        .map(|(node, entry)| row(safety, node, entry, members, replicas));
    rows.unzip()
}

fn row(
    safety: &Safety,
    node: &NodeReport,
    entry: &NodeEntry,
    members: &[Member],
    replicas: &[ReplicaProgress],
) -> (Value, Value) {
    let health = &safety.health;
    let member = members.iter().find(|member| member.key == node.key);
    let report = node.said.as_ref();
    let usage = report.and_then(|report| report.usage.as_ref().ok());
    let shards = health.shards.iter();
    let leads = shards.filter(|shard| shard.leader == Some(node.number));
    let scrubbed_ms = report.map_or(0, |report| report.scrubbed_ms);
    let links = match report.and_then(|report| report.sealing) {
        Some(Sealing::Kernel) => Some("kernel TLS"),
        Some(Sealing::Relay) => Some("relay"),
        None => None,
    };
    let last_seen = match (&node.silent, report) {
        (None, _) => "now".into(),
        (Some(_), Some(report)) => format!("{} ago", format_duration(report.ago_ms)),
        (Some(_), None) => "not since the start".into(),
    };
    let used = usage.map(|usage| usage.capacity_bytes.saturating_sub(usage.free_bytes));
    let disk = usage.zip(used).map(|(usage, used)| {
        let (used, all) = (
            part(used, usage.capacity_bytes),
            format_limit(usage.capacity_bytes),
        );
        format!("{used} of {all}")
    });
    let lag = safety::MetadataLag::of(replicas, node.number);
    let mut fields = json!({
        "zone": entry.zone, "node": entry.name, "state": state(node, entry, member), "gateway": entry.capacity_bytes == 0,
        "address": member.map_or(&entry.mesh, |member| &member.mesh), "disk": disk,
        "disk_bytes": usage.map(|usage| usage.capacity_bytes), "used_bytes": used,
        "capacity": match entry.capacity_bytes { 0 => "none".into(), bytes => format_limit(bytes) }, "capacity_bytes": entry.capacity_bytes,
        "leads": leads.map(|shard| shard.shard).collect::<Vec<u16>>(),
        "behind": node.lacking_blocks, "behind_bytes": safety::missing_bytes(node, &safety.backlog), "seconds_left": Progress::of(node, String::new()).seconds_left, "owes": usage.map(|usage| usage.behind),
        "damaged": usage.map(|usage| usage.damaged),
        "last_scrub": time_since(scrubbed_ms), "scrubbed_ms": (scrubbed_ms > 0).then_some(scrubbed_ms), "links": links,
        "version": member.map(|member| member.version.clone()).filter(|version| !version.is_empty()),
        "heard": last_seen, "silent": node.silent, "key": node.key.to_string(),
    });
    // `disk` counts other programs' files, too, so the table shows the store's blocks instead.
    let mut table_row = fields.clone();
    insert(&mut table_row, "blocks", usage.map(|usage| usage.files));
    insert(
        &mut table_row,
        "disk_free_bytes",
        usage.map(|one| one.free_bytes),
    );
    insert(&mut table_row, "last_seen", last_seen);
    if let Some(lag) = lag {
        let blocks = node.lacking_blocks.filter(|blocks| *blocks > 0);
        let mut behind = Vec::from_iter(blocks.map(|blocks| count(blocks, "block")));
        behind.push(count(lag.changes, "change"));
        insert(&mut table_row, "behind", behind.join(", "));
        let progress = json!({"changes": lag.changes, "received_bytes": lag.received_bytes, "seconds_left": lag.seconds_left});
        insert(&mut fields, "metadata_behind", progress);
    }
    (table_row, fields)
}

fn state(node: &NodeReport, entry: &NodeEntry, member: Option<&Member>) -> String {
    let state = match (entry.standing, member.map(|member| member.state)) {
        (NodeStatus::Revoked, _) => "revoked",
        (NodeStatus::Left, _) | (_, Some(MemberState::Left)) => "left",
        (_, Some(MemberState::Suspect)) => "suspect",
        (_, Some(MemberState::Gone) | None) => "gone",
        // The membership service sees the node as alive, but its metadata service does not respond.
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
