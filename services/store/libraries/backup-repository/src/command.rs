//! Runs `trousseau backup` and `trousseau restore`, and formats their output.

use crate::arguments::Arguments;
use crate::node::Node;
use crate::record_parts::Detail;
use crate::records::Loss;
use crate::repository::{Repository, require_repository};
use crate::restore::staging::stage;
use crate::snapshots::Interruption;
use crate::storage::Storage;
use crate::targets::Target;
use crate::{Failure, Result, backup, catalog, maintenance, restore, with_context};
use protocol::Channel;
use protocol::backup_writer::StageApplication;
use protocol::text::count;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

const READER_ACTIVE: &str = "a restore or a check is reading the backups";
const VERSION: &str = "object version";
/// The interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Connects to the `backup` service's socket in a data directory.
type Connect = fn(&Path) -> std::result::Result<Channel, String>;

/// The result of a command.
pub struct Report {
    /// The human-readable output.
    pub lines: Vec<String>,
    /// The machine-readable output.
    pub facts: Value,
    /// False if any data is damaged or was skipped.
    pub is_success: bool,
}

fn open_for_reading(arguments: &Arguments) -> Result<Repository> {
    let storage = Storage::parse(&arguments.target)?;
    Repository::for_reading(storage, arguments.passphrase.as_deref())
}

fn size(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        mib @ 1..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}

/// A heading with indented items; nothing if there are no items.
fn section(heading: &str, items: &[impl std::fmt::Display]) -> Vec<String> {
    let heading = items.first().map(|_| heading.to_owned());
    let items = items.iter().map(|item| format!("  {item}"));
    heading.into_iter().chain(items).collect()
}

/// Runs `backup` for the node whose data directory is `data`.
pub fn back_up(arguments: &Arguments, data: &Path, connect: Connect) -> Result<Report> {
    // Connect to the node first, so that a wrong --data creates nothing.
    let socket = connect(data).map_err(Failure)?;
    let directory = data.to_owned();
    let interruption = Interruption::watch(move || connect(&directory).map_err(Failure))?;
    let storage = Storage::parse(&arguments.target)?;
    let target = Target::check(data, &storage, arguments.is_new)?;
    let mut repository = Repository::for_writing(storage, arguments.passphrase.as_deref())?;
    let warnings = target.remember(arguments.is_remote);
    let snapshots = interruption.snapshots(&repository.id_of(target.address.as_bytes()));
    let result = Node::run(socket, async |node| {
        node.detect_release(connect(data).map_err(Failure)?).await?;
        let chosen = &arguments.buckets;
        backup::backup(node, &mut repository, &snapshots, chosen, PROGRESS_INTERVAL).await
    })?;
    finish_backup(repository, result, arguments.keep, warnings)
}

/// Cleans up after a backup, and describes it. The first line of the report is the summary.
pub(crate) fn finish_backup(
    mut repository: Repository,
    mut result: backup::BackupResult,
    keep: Option<usize>,
    mut warnings: Vec<String>,
) -> Result<Report> {
    let written = repository.written;
    let cleanup = clean_up(&mut repository, &mut result, keep);
    let name = &result.name;
    let cleanup = cleanup.map_err(with_context(format!(
        "backup {name} was created, but cleanup failed"
    )))?;
    if cleanup.is_none() {
        warnings.push(format!("Old backups were kept because {READER_ACTIVE}."));
    }
    let (removed, freed) = cleanup.unwrap_or_default();
    if let Some(later) = repository.backups().into_iter().find(|other| other > name) {
        warnings.push(format!(
            "Backup {later} has a later date, so `backup restore` prefers it. Correct the clock, or remove that backup with `trousseau backup delete`."
        ));
    }
    for damage in &repository.found_damage {
        warnings.push(format!("{damage}. This backup does not depend on it."));
    }
    if !repository.files.damage().is_empty() {
        warnings.push("Older backups may be incomplete; run `trousseau backup check`.".into());
    }

    let (versions, bytes) = (result.backup.versions(), result.backup.bytes());
    let (objects, total, new) = (count(versions, VERSION), size(bytes), size(written));
    let mut summary = format!("Created backup {name}: {objects}, {total} ({new} new).");
    if removed > 0 {
        let (removed, freed) = (count(removed, "old backup"), size(freed));
        summary += &format!(" Removed {removed} and freed {freed}.");
    }
    let heading =
        "The backup is incomplete. All objects were saved except these, which are unreadable:";
    let mut lines = [vec![summary], section(heading, &result.unsaved)].concat();
    lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));
    Ok(Report {
        lines,
        facts: json!({
            "backup": name, "versions": versions, "bytes": bytes, "written_bytes": written,
            "removed_backups": removed, "freed_bytes": freed, "unsaved": result.unsaved, "warnings": warnings,
        }),
        is_success: result.unsaved.is_empty(),
    })
}

/// Replaces damaged files and applies `--keep`. Returns the number of removed backups and of freed
/// bytes; `None` if a reader blocked the removal.
fn clean_up(
    repository: &mut Repository,
    result: &mut backup::BackupResult,
    keep: Option<usize>,
) -> Result<Option<(usize, u64)>> {
    repository.replace_damaged()?;
    // If this backup is incomplete, `--keep` must spare the last complete one.
    add_losses(repository, result)?;
    let damage_before = repository.files.damage();
    let expired = match keep {
        Some(keep) => catalog::expired(repository, &result.name, &result.backup, keep)?,
        None => catalog::Expired::default(),
    };
    let freed = maintenance::expire(repository, &expired, result.backup.at_ms)?;
    if repository.files.damage() != damage_before {
        add_losses(repository, result)?;
    }
    Ok(freed.map(|freed| (expired.names.len(), freed)))
}

/// Adds the objects that the new backup has lost to damage in data that it shares with older ones.
fn add_losses(repository: &mut Repository, result: &mut backup::BackupResult) -> Result<()> {
    if repository.files.damage().is_empty() {
        return Ok(());
    }
    let losses = maintenance::losses(repository, &result.backup);
    repository.mark_damaged_files();
    for loss in losses? {
        let is_same = |known: &Loss| known.is_same_version(&loss);
        if !result.unsaved.iter().any(is_same) {
            result.unsaved.push(loss);
        }
    }
    if let Some(scope) = &mut result.backup.scope {
        scope.unsaved = result.unsaved.len() as u64;
    }
    Ok(())
}

/// Runs `restore` into the node whose data directory is `data`.
pub fn restore_from(arguments: &Arguments, data: &Path, connect: Connect) -> Result<Report> {
    let socket = connect(data).map_err(Failure)?;
    let mut repository = open_for_reading(arguments)?;
    let outcome = Node::run(socket, async |node| {
        restore_into(node, &mut repository, arguments).await
    })?;
    Ok(restore_report(repository, arguments, outcome))
}

/// Copies an application from a backup into the store, where the installer can switch to it.
/// [`crate::Staged::take`] returns the result.
pub fn stage_from(arguments: &Arguments, wanted: &StageApplication, socket: Channel) -> Result<()> {
    let mut repository = open_for_reading(arguments)?;
    Node::run(socket, async |node| {
        stage(node, &mut repository, wanted).await.map(drop)
    })
}

/// The backup's name; the buckets that are missing from it, each with the newest backup that
/// contains it; and the result.
type RestoreOutcome = (
    String,
    BTreeMap<String, Option<String>>,
    restore::RestoreResult,
);

pub(crate) async fn restore_into(
    node: &Node,
    repository: &mut Repository,
    arguments: &Arguments,
) -> Result<RestoreOutcome> {
    let mut start = match &arguments.backup {
        None => restore::interrupted_backup(node, repository, arguments).await?,
        chosen => chosen.clone(),
    };
    let origin = node.origin().await?;
    let prepared = crate::Prepared::read(node)
        .await?
        .filter(|_| arguments.buckets.is_empty());
    if let (None, Some(_), Some(own)) = (&start, &prepared, &origin) {
        // The applied settings may have started scheduled backups to the same target.
        start = catalog::newest_foreign(repository, own)?;
    }
    let (name, backup) = catalog::find(repository, start.as_deref(), &arguments.buckets)?;
    let absent = match arguments.buckets.is_empty() {
        true => catalog::absent_buckets(repository, &backup)?,
        false => Default::default(),
    };
    let prepared = prepared.filter(|_| !backup.is_from(origin.as_deref()));
    let result = restore::restore(node, repository, &name, &backup, arguments, prepared).await?;
    Ok((name, absent, result))
}

pub(crate) fn restore_report(
    repository: Repository,
    arguments: &Arguments,
    (name, absent, result): RestoreOutcome,
) -> Report {
    if !arguments.is_dry_run {
        repository.mark_damaged_files();
    }
    let damage = repository.files.damage();

    let shorten = |all: &[_]| restore::summary::shorten_steps(all, arguments);
    let buckets = match result.buckets.as_slice() {
        [] => "no bucket".into(),
        names => restore::summary::shorten(names, arguments).join(", "),
    };
    let (action, changes) = match arguments.is_dry_run {
        true => ("Would restore", "Dry run; planned steps:"),
        false => ("Restored", "Completed steps:"),
    };
    let versions = count(result.versions, VERSION);
    let mut summary = format!("{action} {versions} from backup {name} to {buckets}.");
    if result.repaired > 0 {
        let label = if arguments.is_dry_run {
            "To repair"
        } else {
            "Repaired"
        };
        summary += &format!(" {label}: {}.", result.repaired);
    }
    if result.kept > 0 {
        summary += &format!(" Already present: {}.", result.kept);
    }
    let describe = |(bucket, backup): (&String, &Option<String>)| match backup {
        Some(backup) => format!("{bucket}: use --backup {backup} --bucket {bucket} --with-keys"),
        None => format!("{bucket}: not in any backup at this target"),
    };
    let skipped = match arguments.is_console {
        true => "Skipped, because this access may have been revoked since the backup:",
        false => "Skipped (add --with-keys to apply):",
    };
    let absent_lines: Vec<String> = absent.iter().map(describe).collect();
    let mut lines = [
        vec![summary],
        section(changes, &shorten(&result.changes)),
        section(skipped, &shorten(&result.withheld)),
        result.notes.clone(),
        section("This backup does not contain these buckets:", &absent_lines),
        section("The backup has damaged files:", &damage),
        section("Not restored:", &result.lost),
    ]
    .concat();
    if result.lost.is_empty() && !damage.is_empty() {
        lines.push("No object in this backup is affected by the damage.".into());
    }
    Report {
        lines,
        is_success: result.lost.is_empty() && damage.is_empty(),
        facts: json!({
            "backup": name, "buckets": result.buckets, "versions": result.versions, "kept": result.kept,
            "repaired": result.repaired, "dry_run": arguments.is_dry_run, "changes": result.changes, "withheld": result.withheld,
            "notes": result.notes, "absent_buckets": absent, "damage": damage, "lost": result.lost,
            "applications": result.applications,
        }),
    }
}

/// Runs `backup list`.
pub fn list(arguments: &Arguments) -> Result<Report> {
    list_backups(&mut open_for_reading(arguments)?)
}

pub(crate) fn list_backups(repository: &mut Repository) -> Result<Report> {
    let (mut lines, mut entries) = (Vec::new(), Vec::new());
    for name in repository.backups() {
        let Some(backup) = catalog::read(repository, &name, Detail::Buckets)? else {
            lines.push(format!("{name}  damaged"));
            continue;
        };
        let buckets: Vec<&str> = backup.bucket_names().collect();
        let (versions, bytes, unsaved) = (backup.versions(), backup.bytes(), backup.unsaved());
        let (objects, total) = (count(versions, VERSION), size(bytes));
        let mut line = format!("{name}  {objects}, {total}: {}", buckets.join(", "));
        if unsaved > 0 {
            line += &format!(" (incomplete: {} unreadable)", count(unsaved, VERSION));
        }
        lines.push(line);
        entries.push(json!({
            "backup": name, "at_ms": backup.at_ms, "versions": versions, "bytes": bytes, "buckets": buckets,
            "unsaved": unsaved,
        }));
    }
    let is_success = lines.len() == entries.len();
    if lines.is_empty() {
        lines.push("no complete backup yet".into());
    }
    Ok(Report {
        lines,
        facts: Value::Array(entries),
        is_success,
    })
}

/// Runs `backup check`.
pub fn check(arguments: &Arguments) -> Result<Report> {
    let mut repository = open_for_reading(arguments)?;
    let checked = maintenance::check(&mut repository)?;
    let describe =
        |(loss, backups): (&Loss, &Vec<String>)| format!("{loss} ({})", backups.join(", "));
    let mut problems = repository.files.damage();
    let advice = match (problems.is_empty(), repository.mark_damaged_files()) {
        (true, _) => None,
        (false, true) => {
            Some("Run a backup now to replace damaged files with data that the node still has.")
        }
        (false, false) => Some(
            "The target is not writable. Repeat this check with write access, then run a backup to replace damaged files.",
        ),
    };
    problems.extend(checked.lost.iter().map(describe));
    let (backups, pieces) = (checked.backups, checked.pieces);
    let mut lines = problems.clone();
    lines.extend(advice.map(String::from));
    if problems.is_empty() {
        let (backups, pieces) = (count(backups, "backup"), count(pieces, "piece"));
        lines.push(format!("Checked {backups} ({pieces}); no problems found."));
    }
    let lost: Vec<&Loss> = checked.lost.keys().collect();
    Ok(Report {
        lines,
        is_success: problems.is_empty(),
        facts: json!({"backups": backups, "pieces": pieces, "wrong": problems, "lost": lost}),
    })
}

/// Runs `backup delete`.
pub fn delete(arguments: &Arguments, name: &str) -> Result<Report> {
    let storage = Storage::parse(&arguments.target)?;
    require_repository(&storage)?;
    let mut repository = Repository::for_writing(storage, arguments.passphrase.as_deref())?;
    if !repository.backups().iter().any(|known| known == name) {
        return Err(Failure(catalog::unknown_backup_message(name)));
    }
    let freed = maintenance::remove(&mut repository, &[name.into()])?;
    let freed = freed.ok_or_else(|| Failure(format!("{READER_ACTIVE}; try again later")))?;
    Ok(Report {
        lines: vec![format!("Removed backup {name} and freed {}.", size(freed))],
        facts: json!({"backup": name, "freed_bytes": freed}),
        is_success: true,
    })
}
