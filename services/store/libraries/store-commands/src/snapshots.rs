//! `snapshot`: point-in-time snapshots of a bucket, and restoring them.

use crate::buckets::find;
use console::report::{Answer, CommandError, Report, format_duration};
use console::{Console, unexpected_answer};
use protocol::metadata::{
    Bucket, Change, Operation, Reply, SNAPSHOT_NAME_BYTES_MAX, Snapshot, is_snapshot_name,
};
use protocol::verbs;
use s3_wire::dates;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const USAGE: &str = "usage: snapshot create BUCKET [--name NAME] [--for 30d] | snapshot list BUCKET | snapshot delete BUCKET NAME | \
                     snapshot restore BUCKET NAME [--prefix PREFIX]";
/// How long the state before a restore is kept.
const BEFORE_RESTORE_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// The command-line client waits slightly longer than this for a reply.
const RESTORE_WITHIN: Duration = Duration::from_secs(90);

/// All commands that begin with `snapshot`.
pub(crate) async fn snapshot(console: &Console, words: &[&str]) -> Answer {
    match words {
        ["create", bucket, options @ ..] => create(console, bucket, options).await,
        ["list", bucket] => {
            let bucket = find(console, bucket).await?.0;
            let rows = all(console, &bucket).await?;
            let columns = &["name", "at_ms", "until_ms", "objects", "bytes"];
            Ok(Report::Table(columns, rows.iter().map(facts).collect()))
        }
        ["delete", bucket, name] => {
            let (bucket, found) = named(console, bucket, name).await?;
            let change = Change::DropSnapshot {
                bucket: bucket.id,
                snapshot: found.number,
            };
            console.change(change).await?;
            let sentence = format!("snapshot {name} of bucket {} is deleted", bucket.name);
            Ok(Report::Done(sentence, json!({"deleted": name})))
        }
        ["restore", bucket, name] => restore(console, bucket, name, "").await,
        ["restore", bucket, name, "--prefix", prefix] => {
            restore(console, bucket, name, prefix).await
        }
        _ => Err(CommandError::Usage(USAGE.into())),
    }
}

fn facts(snapshot: &Snapshot) -> Value {
    json!({
        "name": snapshot.name, "at_ms": snapshot.at_ms, "until_ms": snapshot.until_ms,
        "objects": snapshot.objects, "bytes": snapshot.bytes,
    })
}

async fn all(console: &Console, bucket: &Bucket) -> Result<Vec<Snapshot>, CommandError> {
    let operation = Operation::Snapshots { bucket: bucket.id };
    match console.read(operation).await? {
        Reply::Snapshots(snapshots) => Ok(snapshots),
        _ => Err(unexpected_answer("metadata")),
    }
}

async fn named(
    console: &Console,
    bucket: &str,
    name: &str,
) -> Result<(Bucket, Snapshot), CommandError> {
    let bucket = find(console, bucket).await?.0;
    let mut snapshots = all(console, &bucket).await?.into_iter();
    match snapshots.find(|snapshot| snapshot.name == name) {
        Some(snapshot) => Ok((bucket, snapshot)),
        None => Err(CommandError::Failed(format!(
            "bucket {0} has no snapshot {name:?}; see `trousseau snapshot list {0}`",
            bucket.name
        ))),
    }
}

/// The current time as a name: `2027-01-15T18-30-00.000Z`.
fn time_as_name() -> String {
    dates::iso8601(runtime::unix_ms()).replace(':', "-")
}

async fn create(console: &Console, bucket: &str, options: &[&str]) -> Answer {
    let (mut name, mut for_ms) = (None, None);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match (*option, options.next()) {
            ("--name", Some(value)) => name = Some((*value).to_owned()),
            ("--for", Some(time)) => {
                let wrong =
                    || CommandError::Usage(format!("--for {time:?}: write for example 24h or 30d"));
                for_ms = Some(verbs::duration_ms(time).ok_or_else(wrong)?);
            }
            _ => return Err(CommandError::Usage(USAGE.into())),
        }
    }
    let name = name.unwrap_or_else(time_as_name);
    if !is_snapshot_name(&name) {
        return Err(CommandError::Usage(format!(
            "{name:?} is not a valid name: use 1 to {SNAPSHOT_NAME_BYTES_MAX} letters, digits, '.', '_' and '-'"
        )));
    }
    let bucket = find(console, bucket).await?.0;
    let taken = take(console, &bucket, name, for_ms).await?;
    let sentence = format!(
        "snapshot {} of bucket {} is taken{}",
        taken.name,
        bucket.name,
        for_ms.map_or(String::new(), |ms| format!(
            " and stays for {}",
            format_duration(ms)
        ))
    );
    Ok(Report::Done(sentence, facts(&taken)))
}

async fn take(
    console: &Console,
    bucket: &Bucket,
    name: String,
    for_ms: Option<u64>,
) -> Result<Snapshot, CommandError> {
    let change = Change::TakeSnapshot {
        bucket: bucket.id,
        name,
        until_ms: for_ms.map(|ms| runtime::unix_ms().saturating_add(ms)),
    };
    match console.change(change).await? {
        Reply::Snapshot(snapshot) => Ok(snapshot),
        _ => Err(unexpected_answer("metadata")),
    }
}

async fn restore(console: &Console, bucket: &str, name: &str, prefix: &str) -> Answer {
    let (bucket, snapshot) = named(console, bucket, name).await?;
    let before = format!("before-restore-{}", time_as_name());
    let before = take(console, &bucket, before, Some(BEFORE_RESTORE_MS)).await?;
    let begun = Instant::now();
    let (mut total, mut after) = (0, None);
    loop {
        let operation = Operation::RevertBucket {
            bucket: bucket.id,
            snapshot: snapshot.number,
            prefix: prefix.into(),
            after,
        };
        let Reply::Reverted { changed, next } = console.change(operation).await? else {
            return Err(unexpected_answer("metadata"));
        };
        total += changed;
        after = next;
        if after.is_none() {
            break;
        }
        if begun.elapsed() > RESTORE_WITHIN {
            return Err(CommandError::Failed(format!(
                "{total} keys of bucket {} are as in snapshot {name}, and more have to follow: repeat the command to continue",
                bucket.name
            )));
        }
    }
    let sentence = format!(
        "bucket {} is as it was in snapshot {name}: {total} keys have changed. The state before is in snapshot {} for 7 days",
        bucket.name, before.name
    );
    let facts = json!({
        "bucket": bucket.name, "snapshot": name, "changed": total, "before": before.name,
    });
    Ok(Report::Done(sentence, facts))
}
