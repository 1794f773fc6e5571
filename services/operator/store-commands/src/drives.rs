//! The physical disks in `disk list`, `status` and `metrics`, and `disk add` on an appliance.

pub(crate) mod add;
mod problems;

pub(crate) use problems::publish;

use crate::QUERY_TIMEOUT;
use crate::safety::Finding;
use console::report::{CommandError, Report, insert};
use console::{Console, ReadOnlyConsole, metrics, optional_with_timeout};
use protocol::drives::{Drive, DriveCall, Drives, Health};
use protocol::inspect::{InspectAnswer, InspectCall};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a command waits for new readings. An unused disk may have to spin up.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

async fn call(console: &Console, call: DriveCall) -> Result<Drives, CommandError> {
    match console.call_init(InspectCall::Drives(call)).await? {
        InspectAnswer::Drives(drives) => Ok(drives),
        _ => Err(CommandError::Mismatch("init")),
    }
}

/// The last readings; `None` if init does not respond.
async fn last(console: &ReadOnlyConsole) -> Option<Drives> {
    let query = console.query_init(InspectCall::Drives(DriveCall::List));
    match optional_with_timeout(QUERY_TIMEOUT, query).await? {
        InspectAnswer::Drives(drives) => Some(drives),
        _ => None,
    }
}

/// Whether this node is an appliance.
pub(crate) async fn is_appliance(console: &Console) -> bool {
    let drives = call(console, DriveCall::List).await;
    drives.is_ok_and(|drives| drives.is_appliance)
}

/// The node's directory on the drive `name`, if there is exactly one.
pub(crate) async fn only_path_on(console: &Console, name: &str) -> Option<String> {
    let drives = call(console, DriveCall::List).await.ok()?;
    match add::find(&drives, name)?.paths.as_slice() {
        [path] => Some(path.clone()),
        _ => None,
    }
}

/// Makes a call, and waits at most `patience` until no drive `is_pending`.
async fn call_and_wait(
    console: &Console,
    first: DriveCall,
    patience: Duration,
    is_pending: impl Fn(&Drive) -> bool,
) -> Result<Drives, CommandError> {
    let deadline = Instant::now() + patience;
    let mut drives = call(console, first).await?;
    while drives.all.iter().any(&is_pending) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        drives = call(console, DriveCall::List).await?;
    }
    Ok(drives)
}

/// The drives with new readings, as far as they respond in time.
pub(crate) async fn refreshed(console: &Console) -> Result<Drives, CommandError> {
    let is_pending = |drive: &Drive| drive.is_being_read;
    call_and_wait(console, DriveCall::Refresh, REFRESH_TIMEOUT, is_pending).await
}

/// The numbers that a drive reports, by their names in JSON.
fn numbers(health: &Health) -> [(&'static str, Option<u64>); 6] {
    [
        ("temperature_celsius", health.temperature_c),
        ("reallocated_sectors", health.reallocated_sectors),
        ("pending_sectors", health.pending_sectors),
        ("media_errors", health.media_errors),
        ("wear_percent", health.wear_percent),
        ("power_on_hours", health.power_on_hours),
    ]
}

/// `good`, `warning`, `failing` or `unknown`.
fn verdict(drive: &Drive) -> &'static str {
    match &drive.health {
        None => "unknown",
        Some(health) if health.failure.is_some() => "failing",
        Some(health) if problems::symptoms(health).is_empty() => "good",
        Some(_) => "warning",
    }
}

/// The verdict with the numbers that matter: `good, 34 °C, 3 % worn`.
fn health_text(drive: &Drive) -> String {
    let mut parts = Vec::new();
    if let Some(health) = &drive.health {
        parts.push(verdict(drive).to_owned());
        parts.extend(health.temperature_c.map(|value| format!("{value} °C")));
        parts.extend(health.wear_percent.map(|value| format!("{value} % worn")));
        for (value, noun) in [
            (health.reallocated_sectors, "reallocated sector"),
            (health.pending_sectors, "unreadable sector"),
            (health.media_errors, "media error"),
        ] {
            let value = value.filter(|value| *value > 0);
            parts.extend(value.map(|value| protocol::text::count(value, noun)));
        }
    }
    parts.extend(drive.is_asleep.then(|| "asleep".into()));
    parts.extend((drive.no_health.iter()).map(|why| format!("not available ({why})")));
    match parts.is_empty() {
        true => "not read yet".into(),
        false => parts.join(", "),
    }
}

/// What a drive is used for, or what it contains.
fn use_text(drive: &Drive) -> String {
    let contents = drive.contents.as_ref().map(|contents| &contents.summary);
    match (contents, &drive.error) {
        _ if drive.is_changing => "being prepared or released".into(),
        _ if !drive.paths.is_empty() => drive.paths.join(", "),
        (Some(contents), Some(error)) => format!("none ({error}); contents: {contents}"),
        (Some(contents), None) => format!("none; contents: {contents}"),
        (None, Some(error)) => format!("none ({error})"),
        (None, None) => "none; contents not read yet".into(),
    }
}

fn to_json(drive: &Drive) -> Value {
    let (health, contents) = (drive.health.clone(), drive.contents.as_ref());
    let health = health.unwrap_or_default();
    let mut fields = json!({
        "name": drive.name, "model": drive.model, "serial": drive.serial, "bytes": drive.bytes,
        "paths": drive.paths, "busy": drive.is_changing, "error": drive.error,
        "contents": contents.map(|one| &one.summary), "fingerprint": contents.map(|one| &one.fingerprint),
        "health": verdict(drive), "failure": health.failure, "asleep": drive.is_asleep, "health_unavailable": drive.no_health,
    });
    for (name, value) in numbers(&health) {
        insert(&mut fields, name, value);
    }
    fields
}

/// Adds `drives` to each JSON row of `disk list`, and a row for each drive that is below none.
pub(crate) fn join(mut rows: Vec<Value>, drives: &Drives) -> Vec<Value> {
    let is_below = |row: &Value, drive: &Drive| match row.get("path").and_then(Value::as_str) {
        Some(path) => drive.paths.iter().any(|one| one == path),
        None => drive.holds_data_directory,
    };
    let is_other = |drive: &&Drive| !rows.iter().any(|row| is_below(row, drive));
    let others = Vec::from_iter(drives.all.iter().filter(is_other).map(|drive| {
        let state = if drive.paths.is_empty() { "unused" } else { "backups" };
        json!({"disk": null, "path": drive.paths.first(), "state": state, "drives": [to_json(drive)]})
    }));
    for row in &mut rows {
        let below = drives.all.iter().filter(|drive| is_below(row, drive));
        let below: Value = below.map(to_json).collect();
        insert(row, "drives", below);
    }
    rows.extend(others);
    rows
}

/// The text of `disk list` about drives.
pub(crate) fn describe(drives: &Drives) -> Report {
    let mut lines = Vec::new();
    for drive in &drives.all {
        lines.extend([
            String::new(),
            format!("{}: {}", drive.name, drive.description),
            format!("  use:     {}", use_text(drive)),
            format!("  health:  {}", health_text(drive)),
        ]);
    }
    if drives.all.is_empty() {
        let note =
            "Drive health is not available: no local disk was found below the node's directories.";
        lines.extend([String::new(), note.into()]);
    }
    Report::Lines(lines)
}

/// For `status`: the health of this node's drives, and the findings about those of all nodes.
pub(crate) async fn status(
    console: &ReadOnlyConsole,
) -> (Option<(&'static str, Value)>, Vec<Finding>) {
    let drives = last(console).await.unwrap_or_default();
    let used = drives.all.iter().filter(|drive| !drive.paths.is_empty());
    let lines = Vec::from_iter(used.map(|drive| format!("{}: {}", drive.name, health_text(drive))));
    let field = (!lines.is_empty()).then(|| ("drive_health", lines.join("; ").into()));
    (field, problems::findings(console, &drives).await)
}

/// The rows of `metrics`.
pub(crate) async fn metric_rows(console: &ReadOnlyConsole) -> Vec<Value> {
    let Some(drives) = last(console).await else {
        return Vec::new();
    };
    let problems = problems::of_drives(&drives).len() as u64;
    let mut rows = vec![metrics::metric("drive_problems", "init", problems)];
    for drive in &drives.all {
        let Some(health) = &drive.health else {
            continue;
        };
        let failing = ("failing", Some(health.failure.is_some().into()));
        for (name, value) in numbers(health).into_iter().chain([failing]) {
            let name = format!("drive_{name}");
            rows.extend(value.map(|value| metrics::metric(&name, &drive.name, value)));
        }
    }
    rows
}
