//! Maintenance commands: list the metadata shards, or run the sweep or the lifecycle rules on
//! demand.

use console::Console;
use console::report::{Answer, Report, done, format_duration};
use protocol::metadata::reply::Expired;
use protocol::metadata::request;
use protocol::text::count;
use serde_json::json;

/// How old, in milliseconds, an unreferenced block from an interrupted upload must be before the
/// sweep removes it.
const SWEEP_GRACE_MS: u64 = 60_000;

/// `shards`.
pub(crate) async fn shards(console: &Console) -> Answer {
    let shards = console.read(request::Shards).await?;
    let others = Vec::new();
    let replicas = console.read(request::GetReplicaProgress { others }).await?;
    let rows = shards.into_iter().map(|shard| {
        let own = replicas.iter().find(|one| u32::from(one.shard) == shard.number);
        let own = own.cloned().unwrap_or_default();
        json!({
            "shard": shard.number, "leader": shard.leader, "term": shard.term, "applied": shard.applied, "voters": shard.voters,
            "behind": own.behind, "received_bytes": own.received_bytes, "seconds_left": own.seconds_left,
        })
    });
    let columns = &[
        "shard",
        "leader",
        "term",
        "applied",
        "voters",
        "behind",
        "received_bytes",
        "seconds_left",
    ];
    Ok(Report::Table(columns, rows.collect()))
}

/// `sweep`: removes unreferenced blocks now.
pub(crate) async fn sweep(console: &Console, is_recent: bool) -> Answer {
    let grace_ms = SWEEP_GRACE_MS;
    let swept = match is_recent {
        true => console.change(request::SweepRecent { grace_ms }).await?,
        false => console.change(request::Sweep { grace_ms }).await?,
    };
    let (seen, removed, waiting) = (swept.seen, swept.removed, swept.waiting);
    let mut sentence = format!("{} checked, {removed} removed.", count(seen, "block"));
    if waiting > 0 {
        let left_ms = swept.until_ms.saturating_sub(runtime::unix_ms());
        sentence.push_str(&format!(
            " Keeping {} for another {}, because a download or an upload may still be in progress. \
             Run `trousseau cluster sweep` again after that, or wait for the next automatic sweep.",
            count(waiting, "unreferenced block"),
            format_duration(left_ms)
        ));
    }
    done(
        sentence,
        json!({"seen": seen, "removed": removed, "waiting": waiting, "waiting_until_ms": (waiting > 0).then_some(swept.until_ms)}),
    )
}

/// `lifecycle`: applies the lifecycle rules of all buckets now. Otherwise they are applied at
/// least once a day.
pub(crate) async fn lifecycle(console: &Console) -> Answer {
    let Expired { looked, removed } = console.change(request::RunLifecycle).await?;
    done(
        format!("Versions and uploads: {looked} checked, {removed} removed."),
        json!({"looked": looked, "removed": removed}),
    )
}
