//! The shards of metadata, and the tasks that metadata otherwise runs automatically: the sweep and
//! the lifecycle.

use console::report::{Answer, Report, format_duration};
use console::{Console, unexpected_answer};
use protocol::metadata::{Operation, Reply};
use serde_json::json;

/// The minimum age in milliseconds at which the sweep removes unreferenced blocks of interrupted
/// uploads.
const SWEEP_GRACE_MS: u64 = 60_000;

/// `shards`.
pub(crate) async fn shards(console: &Console) -> Answer {
    let Reply::Shards(shards) = console.read(Operation::Shards).await? else {
        return Err(unexpected_answer("metadata"));
    };
    let rows = shards.into_iter().map(|shard| {
        json!({"shard": shard.number, "leader": shard.leader, "term": shard.term, "applied": shard.applied, "voters": shard.voters})
    });
    Ok(Report::Table(
        &["shard", "leader", "term", "applied", "voters"],
        rows.collect(),
    ))
}

/// `sweep`: removes unreferenced blocks now.
pub(crate) async fn sweep(console: &Console) -> Answer {
    let operation = Operation::Sweep {
        grace_ms: SWEEP_GRACE_MS,
    };
    let Reply::SweepDone {
        seen,
        removed,
        waiting,
        until_ms,
    } = console.change(operation).await?
    else {
        return Err(unexpected_answer("metadata"));
    };
    let mut sentence = format!("{seen} blocks checked, {removed} removed");
    if waiting > 0 {
        let left_ms = until_ms.saturating_sub(runtime::unix_ms());
        sentence.push_str(&format!(
            ". {waiting} more are not referenced, but stay for another {}, because a download or an upload may still need them. \
             Run `trousseau sweep` again after that, or wait: the node sweeps regularly",
            format_duration(left_ms)
        ));
    }
    Ok(Report::Done(
        sentence,
        json!({"seen": seen, "removed": removed, "waiting": waiting, "waiting_until_ms": (waiting > 0).then_some(until_ms)}),
    ))
}

/// `lifecycle`: applies the lifecycle rules of all buckets now. Otherwise they are applied every
/// hour.
pub(crate) async fn lifecycle(console: &Console) -> Answer {
    let Reply::Expired { looked, removed } = console.change(Operation::RunLifecycle).await? else {
        return Err(unexpected_answer("metadata"));
    };
    Ok(Report::Done(
        format!("{looked} versions and uploads checked, {removed} removed"),
        json!({"looked": looked, "removed": removed}),
    ))
}
