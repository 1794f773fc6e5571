//! `snapshot`: point-in-time snapshots of a bucket, and restoring them.

mod deploys;

use crate::buckets::{self, find};
use command_syntax::{Audience, admin, duration_ms, inspect};
use console::report::{Answer, CommandError, Report, done, format_duration};
use console::{Caller, Console};
use protocol::message;
use protocol::metadata::reply::Reverted;
use protocol::metadata::{Bucket, SNAPSHOT_NAME_BYTES_MAX, Snapshot, is_snapshot_name, request};
use protocol::text::count;
use s3_wire::dates;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// How long to keep the snapshot that is taken before a restore.
const BEFORE_RESTORE_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// The number of snapshots at which a user can take no further one, so that backups still can.
const USER_SNAPSHOTS_MAX: usize = 100;
/// The command-line client waits slightly longer than this for a reply.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Preserve the current contents of a bucket.
    ///
    /// See docs/operations/backup.md#snapshots.
    #[command(add = admin("bucket snapshot create photos --name before-cleanup --for 30d").or(Audience::BucketManagers))]
    Create {
        /// The bucket.
        bucket: String,
        /// The snapshot's name. The default is the current time.
        #[arg(long, value_parser = snapshot_name)]
        name: Option<String>,
        /// Delete it automatically after this time, such as 24h or 30d.
        #[arg(long = "for", value_name = "DURATION", value_parser = duration_ms)]
        for_ms: Option<u64>,
    },
    /// List the snapshots of a bucket.
    #[command(add = inspect("bucket snapshot list photos").or(Audience::BucketManagers))]
    List {
        /// The bucket.
        bucket: String,
    },
    /// Roll a bucket back to a snapshot.
    ///
    /// A new snapshot keeps the current contents for 7 days.
    #[command(add = admin("bucket snapshot restore photos before-cleanup --prefix 2027/").or(Audience::BucketManagers))]
    Restore {
        /// The bucket.
        bucket: String,
        /// The snapshot.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// Only the objects whose keys begin with this.
        #[arg(long)]
        prefix: Option<String>,
    },
    /// Delete a snapshot.
    #[command(add = admin("bucket snapshot delete photos before-cleanup").or(Audience::BucketManagers))]
    Delete {
        /// The bucket.
        bucket: String,
        /// The snapshot.
        #[arg(allow_hyphen_values = true)]
        name: String,
    },
}

impl Command {
    pub(crate) async fn run(self, console: &Console, caller: &Caller) -> Answer {
        match self {
            Self::Create {
                bucket,
                name,
                for_ms,
            } => {
                create(
                    console,
                    caller,
                    &bucket,
                    name.unwrap_or_else(time_as_name),
                    for_ms,
                )
                .await
            }
            Self::List { bucket } => {
                let rows = all(console, &find(console, &bucket).await?.0).await?;
                let columns = &["name", "at_ms", "until_ms", "objects", "bytes"];
                Ok(Report::Table(columns, rows.iter().map(to_json).collect()))
            }
            Self::Restore {
                bucket,
                name,
                prefix,
            } => restore(console, caller, &bucket, &name, &prefix.unwrap_or_default()).await,
            Self::Delete { bucket, name } => delete(console, caller, &bucket, &name).await,
        }
    }
}

fn snapshot_name(name: &str) -> Result<String, String> {
    match is_snapshot_name(name) {
        true => Ok(name.into()),
        false => Err(format!(
            "{name:?} is not a valid name: use 1 to {SNAPSHOT_NAME_BYTES_MAX} letters, digits, '.', '_' and '-'"
        )),
    }
}

/// Keeps users away from the snapshots of backups and restores, which would fail without them.
fn check_not_reserved(caller: &Caller, name: &str) -> Result<(), CommandError> {
    let is_reserved = name.starts_with("backup-") || name.starts_with("restore-");
    match is_reserved && !caller.is_operator() {
        true => Err(CommandError::Failed(
            "snapshots whose names begin with backup- or restore- are reserved for operators"
                .into(),
        )),
        false => Ok(()),
    }
}

async fn delete(console: &Console, caller: &Caller, bucket: &str, name: &str) -> Answer {
    check_not_reserved(caller, name)?;
    let (bucket, found) = find_snapshot(console, bucket, name).await?;
    remove(console, &bucket, &found).await?;
    let sentence = format!("Deleted snapshot {name} of bucket {}.", bucket.name);
    done(sentence, json!({"deleted": name}))
}

async fn remove(console: &Console, bucket: &Bucket, found: &Snapshot) -> Result<(), CommandError> {
    let change = request::DropSnapshot {
        bucket: bucket.id,
        snapshot: found.number,
    };
    buckets::change(console, &bucket.name, change).await?;
    deploys::delete(console, bucket, found).await
}

/// Deletes all snapshots of a bucket, unless a backup would fail without one.
pub(crate) async fn delete_all(console: &Console, bucket: &Bucket) -> Result<(), CommandError> {
    let snapshots = all(console, bucket).await?;
    if let Some(held) = snapshots.iter().find(|one| one.name.starts_with("backup-")) {
        return Err(CommandError::Failed(format!(
            "a backup is reading bucket {0}; repeat the command when it has ended. If none is running: `trousseau bucket snapshot delete {0} {1}`",
            bucket.name, held.name
        )));
    }
    for snapshot in &snapshots {
        remove(console, bucket, snapshot).await?;
    }
    Ok(())
}

fn to_json(snapshot: &Snapshot) -> Value {
    json!({
        "name": snapshot.name, "at_ms": snapshot.at_ms, "until_ms": snapshot.until_ms,
        "objects": snapshot.objects, "bytes": snapshot.bytes,
    })
}

pub(crate) async fn all(console: &Console, bucket: &Bucket) -> Result<Vec<Snapshot>, CommandError> {
    console.read(request::Snapshots { bucket: bucket.id }).await
}

async fn find_snapshot(
    console: &Console,
    bucket: &str,
    name: &str,
) -> Result<(Bucket, Snapshot), CommandError> {
    let bucket = find(console, bucket).await?.0;
    let mut snapshots = all(console, &bucket).await?.into_iter();
    match snapshots.find(|snapshot| snapshot.name == name) {
        Some(snapshot) => Ok((bucket, snapshot)),
        None => Err(CommandError::Failed(format!(
            "bucket {0} has no snapshot {name:?}; see `trousseau bucket snapshot list {0}`",
            bucket.name
        ))),
    }
}

/// The current time as a name: `2027-01-15T18-30-00.000Z`.
fn time_as_name() -> String {
    dates::iso8601(runtime::unix_ms()).replace(':', "-")
}

async fn create(
    console: &Console,
    caller: &Caller,
    bucket: &str,
    name: String,
    for_ms: Option<u64>,
) -> Answer {
    check_not_reserved(caller, &name)?;
    let bucket = find(console, bucket).await?.0;
    let snapshot = create_snapshot(console, caller, &bucket, name, for_ms).await?;
    let mut sentence = format!(
        "Created snapshot {} of bucket {}.",
        snapshot.name, bucket.name
    );
    sentence.extend(for_ms.map(|ms| format!(" It expires in {}.", format_duration(ms))));
    done(sentence, to_json(&snapshot))
}

async fn create_snapshot(
    console: &Console,
    caller: &Caller,
    bucket: &Bucket,
    name: String,
    for_ms: Option<u64>,
) -> Result<Snapshot, CommandError> {
    if !caller.is_operator() && all(console, bucket).await?.len() >= USER_SNAPSHOTS_MAX {
        return Err(CommandError::Coded(message!(
            "too-many-snapshots",
            "bucket {bucket} has reached the limit of {max} snapshots; delete one first",
            bucket = bucket.name,
            max = USER_SNAPSHOTS_MAX
        )));
    }
    let change = request::TakeSnapshot {
        bucket: bucket.id,
        name,
        until_ms: for_ms.map(|ms| runtime::unix_ms().saturating_add(ms)),
    };
    let site = deploys::current(console, bucket).await?;
    let snapshot = buckets::change(console, &bucket.name, change).await?;
    if let Some(state) = site {
        deploys::save(console, bucket, &snapshot, &state).await?;
    }
    Ok(snapshot)
}

async fn restore(
    console: &Console,
    caller: &Caller,
    bucket: &str,
    name: &str,
    prefix: &str,
) -> Answer {
    let (bucket, snapshot) = find_snapshot(console, bucket, name).await?;
    if let Some(application) = protocol::volumes::application_of(&bucket.name) {
        return Err(CommandError::Failed(format!(
            "this would damage the volume of {application}; use `trousseau app rollback {application} --at TIME`"
        )));
    }
    let before = format!("before-restore-{}", time_as_name());
    let before = create_snapshot(console, caller, &bucket, before, Some(BEFORE_RESTORE_MS)).await?;
    // Visitors leave the live deploy before its files are deleted.
    deploys::restore(console, &bucket, &snapshot, prefix).await?;
    let start = Instant::now();
    let (mut total, mut after) = (0, None);
    loop {
        let change = request::RevertBucket {
            bucket: bucket.id,
            snapshot: snapshot.number,
            prefix: prefix.into(),
            after,
        };
        let reverted = buckets::change(console, &bucket.name, change).await;
        let Reverted { changed, next } = reverted.map_err(|error| {
            CommandError::Failed(format!(
                "{error}\nThe restore is incomplete; repeat the command to continue. Snapshot {} keeps the previous state for 7 days.",
                before.name
            ))
        })?;
        total += changed;
        after = next;
        if after.is_none() {
            break;
        }
        if start.elapsed() > RESTORE_TIMEOUT {
            return Err(CommandError::Failed(format!(
                "the restore of bucket {} is incomplete (changed so far: {total}); repeat the command to continue",
                bucket.name
            )));
        }
    }
    // A deploy that finished in the meantime may have lost its files.
    let site = deploys::restore(console, &bucket, &snapshot, prefix).await?;
    let sentence = format!(
        "Restored bucket {} to snapshot {name}; {} changed. Snapshot {} keeps the previous state for 7 days.{site}",
        bucket.name,
        count(total, "object"),
        before.name
    );
    let fields = json!({
        "bucket": bucket.name, "snapshot": name, "changed": total, "before": before.name,
    });
    done(sentence, fields)
}
