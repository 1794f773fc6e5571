//! Reads backup records to find the backup to restore, the buckets it omits, and expired backups.

use crate::record_parts::{self, Detail};
use crate::records::Backup;
use crate::repository::Repository;
use crate::{Failure, Result, with_context};
use std::collections::{BTreeMap, HashSet};

/// Reads a backup's record. `None` if it is lost.
pub(crate) fn read(
    repository: &mut Repository,
    name: &str,
    detail: Detail,
) -> Result<Option<Backup>> {
    record_parts::read(repository, name, detail).map_err(with_context(format!("backup {name}")))
}

/// The names of the backups that match the name prefix `start`, the oldest first.
pub(crate) fn matching(repository: &Repository, start: Option<&str>) -> Vec<String> {
    let mut names = repository.backups();
    match start {
        Some(start) if names.iter().any(|name| name == start) => names = vec![start.into()],
        Some(start) => names.retain(|name| name.starts_with(start)),
        None => {}
    }
    names
}

/// The newest backup that matches the name prefix `start` and contains all `buckets`. Empty backups
/// are a last resort, because a new node may create one before it is restored.
pub(crate) fn find(
    repository: &mut Repository,
    start: Option<&str>,
    buckets: &[String],
) -> Result<(String, Backup)> {
    let names = matching(repository, start);
    let mut newest = None;
    for name in names.iter().rev() {
        let Some(backup) = read(repository, name, Detail::All)? else {
            continue;
        };
        let has = |wanted: &String| backup.bucket_names().any(|name| name == wanted);
        if !backup.buckets.is_empty() && buckets.iter().all(has) {
            return Ok((name.clone(), backup));
        }
        newest.get_or_insert((name.clone(), backup));
    }
    newest.ok_or_else(|| {
        Failure(match start {
            _ if !names.is_empty() => repository.files.damage().join("; "),
            Some(name) => unknown_backup_message(name),
            None => "there is no complete backup yet".into(),
        })
    })
}

/// The newest backup with a bucket that the cluster `own` has not made.
pub(crate) fn newest_foreign(repository: &mut Repository, own: &[u8]) -> Result<Option<String>> {
    for name in repository.backups().into_iter().rev() {
        let backup = read(repository, &name, Detail::Buckets)?;
        if backup.is_some_and(|one| !one.is_from(Some(own)) && !one.buckets.is_empty()) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// The error message for an unknown backup name.
pub(crate) fn unknown_backup_message(name: &str) -> String {
    format!("unknown backup {name:?}; see `trousseau backup list`")
}

/// The buckets that `backup` does not contain, each with the newest backup that contains it.
pub(crate) fn absent_buckets(
    repository: &mut Repository,
    backup: &Backup,
) -> Result<BTreeMap<String, Option<String>>> {
    let omitted = backup.scope.iter().flat_map(|scope| &scope.omitted);
    let mut absent: BTreeMap<_, _> = omitted.map(|bucket| (bucket.clone(), None)).collect();
    let present: HashSet<&str> = backup.bucket_names().collect();
    for name in repository.backups() {
        if let Some(other) = read(repository, &name, Detail::Buckets)? {
            let others = other.bucket_names().filter(|name| !present.contains(name));
            absent.extend(others.map(|bucket| (bucket.into(), Some(name.clone()))));
        }
    }
    Ok(absent)
}

/// The result of [`expired`].
#[derive(Default)]
pub(crate) struct Expired {
    pub(crate) names: Vec<String>,
    /// The time of the newest other backup of the series.
    pub(crate) previous_ms: u64,
    /// About how many bytes of record parts must be read to find the unused data.
    pub(crate) record_bytes: u64,
}

/// The backups that `--keep` removes once `new` is written: all in the same series, except the
/// `keep` newest and the newest complete one.
pub(crate) fn expired(
    repository: &mut Repository,
    new_name: &str,
    new: &Backup,
    keep: usize,
) -> Result<Expired> {
    let (mut expired, mut kept, mut has_complete) = (Expired::default(), 1, new.unsaved() == 0);
    for name in repository.backups().into_iter().rev() {
        let old = read(repository, &name, Detail::Head)?;
        expired.record_bytes += old.as_ref().map_or(0, |old| old.parts.bucket_bytes());
        let Some(old) = old.filter(|old| name != new_name && is_same_series(old, new)) else {
            continue;
        };
        expired.previous_ms = expired.previous_ms.max(old.at_ms);
        let is_complete = old.unsaved() == 0;
        let is_last_resort = is_complete && !has_complete;
        if is_last_resort && read(repository, &name, Detail::All)?.is_none() {
            continue;
        }
        if kept < keep || is_last_resort {
            kept += 1;
            // A backup written by release 0.2 may cover only some of the buckets.
            has_complete |=
                is_complete && (old.scope.is_some() || old.buckets.len() == new.buckets.len());
        } else {
            expired.names.push(name);
        }
    }
    Ok(expired)
}

/// Whether two backups come from the same cluster and the same bucket selection.
fn is_same_series(old: &Backup, new: &Backup) -> bool {
    let Some(scope) = &new.scope else {
        return false;
    };
    if let Some(old) = &old.scope {
        return old.is_same_series(scope);
    }
    // Release 0.2 records no scope, so identify the buckets by their random hash keys.
    let hash_keys = |backup: &Backup| -> HashSet<[u8; 32]> {
        let buckets = backup.buckets.iter();
        buckets.map(|copy| copy.bucket.hash_key.0).collect()
    };
    let (old, new) = (hash_keys(old), hash_keys(new));
    match scope.chosen.is_empty() {
        true => !old.is_empty() && old.is_subset(&new),
        false => old == new,
    }
}
