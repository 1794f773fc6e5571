//! Combines the records of all nodes for `status`, so that nodes with the same target agree.

use super::{Peer, Record};
use crate::safety::Finding;
use protocol::message::Message;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The fields of the schedule in which `own` takes part, and the findings of all schedules.
pub(in crate::scheduled_backups) fn summarize(
    own: Option<Peer>,
    mut all: Vec<Peer>,
    now_ms: u64,
) -> (Vec<(&'static str, Value)>, Vec<Finding>) {
    all.extend(own.clone());
    all.sort_by(|one, other| one.node.cmp(&other.node));
    // A node notices the backups of others only at its next poll.
    let mut online = Vec::from_iter(all.iter().filter(|one| one.is_alive).cloned());
    for Peer { record, .. } in &mut online {
        record.adopt(&record.sharing_target(all.clone()), now_ms);
    }
    let findings = findings(&online, now_ms);
    let fields = match own {
        Some(own) if own.record.is_shared => {
            fields(&own.record, &own.record.sharing_target(online), now_ms)
        }
        Some(own) => fields(&own.record, std::slice::from_ref(&own), now_ms),
        None if online.is_empty() => Vec::new(),
        None => vec![node_names(&online)],
    };
    (fields, findings)
}

/// A shared target that fails on all nodes is reported once.
fn findings(online: &[Peer], now_ms: u64) -> Vec<Finding> {
    let mut reported = BTreeSet::new();
    let all = online.iter().filter_map(|Peer { node, record, .. }| {
        let finding = record
            .finding(node)
            .or_else(|| record.stalled_finding(node, now_ms))?;
        let cause = (&record.target, &record.problem, finding.subject.is_empty());
        (!record.is_shared || reported.insert(cause)).then_some(finding)
    });
    all.collect()
}

/// `nodes` are those that can make the next backup to the target of `own`.
fn fields(own: &Record, nodes: &[Peer], now_ms: u64) -> Vec<(&'static str, Value)> {
    let records = || nodes.iter().map(|one| &one.record);
    let writer = nodes.iter().find(|one| one.record.is_running);
    let success_ms = records().filter_map(|one| one.success_ms).max();
    let next_ms = records().map(|one| one.next_ms.max(now_ms)).min();
    let failed = records()
        .filter(|one| one.problem.is_some())
        .max_by_key(|one| one.attempt_ms);
    let coded = failed
        .and_then(|one| one.failure.as_ref())
        .map(Message::coded);
    vec![
        ("backup_target", own.target.as_str().into()),
        node_names(nodes),
        ("backup_running", writer.is_some().into()),
        ("backup_node", writer.map(|one| one.node.as_str()).into()),
        ("backup_last_success_ms", success_ms.into()),
        (
            "backup_next_ms",
            next_ms.filter(|_| writer.is_none()).into(),
        ),
        ("backup_problem", json!(failed.map(|one| &one.problem))),
        ("backup_problem_coded", json!(coded)),
    ]
}

fn node_names(nodes: &[Peer]) -> (&'static str, Value) {
    (
        "backup_nodes",
        nodes.iter().map(|one| one.node.as_str()).collect(),
    )
}
