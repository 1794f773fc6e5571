//! Backup verification and deletion.

use crate::catalog::Expired;
use crate::record_parts::Detail;
use crate::records::{Backup, Loss, VersionCopy};
use crate::repository::{Needed, Repository};
use crate::{Failure, Result, catalog, with_context};
use std::collections::{BTreeMap, HashSet};

/// Finding unused data reads all lists of objects, and the buckets in all records. Up to this
/// size, each backup does it.
const CHEAP_LISTS_BYTES_MAX: u64 = 256 << 20;
const WEEK_MS: u64 = 7 * 24 * 3_600_000;

/// The result of a check.
pub(crate) struct CheckResult {
    pub(crate) backups: usize,
    pub(crate) pieces: u64,
    /// The unrecoverable data, with the names of the affected backups.
    pub(crate) lost: BTreeMap<Loss, Vec<String>>,
}

/// Verifies all packs, and finds the data that backups are missing.
pub(crate) fn check(repository: &mut Repository) -> Result<CheckResult> {
    let (mut read_bytes, mut printed_gib) = (0, 0);
    let pieces = repository.verify_all(|bytes| {
        read_bytes += bytes;
        if read_bytes >> 30 > printed_gib {
            printed_gib = read_bytes >> 30;
            eprintln!("{printed_gib} GiB checked so far");
        }
    })?;
    let names = repository.backups();
    let mut lost: BTreeMap<Loss, Vec<String>> = BTreeMap::new();
    for name in &names {
        if let Some(backup) = catalog::read(repository, name, Detail::All)? {
            for loss in losses(repository, &backup)? {
                lost.entry(loss).or_default().push(name.clone());
            }
        }
    }
    Ok(CheckResult {
        backups: names.len(),
        pieces,
        lost,
    })
}

/// The versions that cannot be restored from a backup, given the damage found so far.
pub(crate) fn losses(repository: &mut Repository, backup: &Backup) -> Result<Vec<Loss>> {
    let mut lost = Vec::new();
    for copy in &backup.buckets {
        let (bucket, mut last_key) = (&copy.bucket.name, None);
        for chunk in &copy.chunks {
            let Some(versions) = VersionCopy::read_chunk(repository, chunk)? else {
                lost.push(Loss::missing_chunk(bucket, last_key.as_deref()));
                continue;
            };
            for one in &versions {
                if !one.is_complete(repository)? {
                    lost.push(Loss::missing_data(bucket, &one.version));
                }
            }
            last_key = versions.last().map(|last| last.version.key.clone());
        }
    }
    Ok(lost)
}

/// Like [`remove`], for the backups that `--keep` removes after the backup at `at_ms`. In a large
/// repository, their data may stay until a later call.
pub(crate) fn expire(
    repository: &mut Repository,
    expired: &Expired,
    at_ms: u64,
) -> Result<Option<u64>> {
    let lists = repository.redundant_bytes() + expired.record_bytes;
    let written = repository.written;
    match expired.names.is_empty() || is_pruning_due(lists, written, expired.previous_ms, at_ms) {
        true => remove(repository, &expired.names),
        false => repository.prune(&expired.names, None),
    }
}

/// Whether reading the lists is cheap, also compared with the backup, or a new week has begun.
pub(crate) fn is_pruning_due(list_bytes: u64, written: u64, previous_ms: u64, at_ms: u64) -> bool {
    list_bytes <= CHEAP_LISTS_BYTES_MAX.max(written) || previous_ms / WEEK_MS != at_ms / WEEK_MS
}

/// Removes backups and the data that only they reference. Returns the number of bytes freed; `None`
/// if nothing was removed because another command is reading the repository.
pub(crate) fn remove(repository: &mut Repository, names: &[String]) -> Result<Option<u64>> {
    let mut seen_chunks = HashSet::new();
    remove_with(repository, names, |repository, name, needed| {
        let unreadable = || {
            Failure(format!(
                "backup {name} is too damaged to determine which data it needs; remove it with `trousseau backup delete TARGET --backup {name}`"
            ))
        };
        let backup = catalog::read(repository, name, Detail::Buckets)?.ok_or_else(unreadable)?;
        for part in backup.parts.ids() {
            needed.insert(repository, part)?;
        }
        for chunk in backup.buckets.iter().flat_map(|bucket| &bucket.chunks) {
            if seen_chunks.insert(*chunk) {
                needed.insert(repository, chunk)?;
                let versions =
                    VersionCopy::read_chunk(repository, chunk)?.ok_or_else(unreadable)?;
                for block in versions.iter().flat_map(VersionCopy::blocks) {
                    needed.insert(repository, &block.id.0)?;
                }
            }
        }
        Ok(())
    })
}

/// Like [`remove`], for any record type. `add_needed` collects the pieces that a backup references.
pub(crate) fn remove_with(
    repository: &mut Repository,
    names: &[String],
    mut add_needed: impl FnMut(&mut Repository, &str, &mut Needed) -> Result<()>,
) -> Result<Option<u64>> {
    if names.is_empty() {
        return Ok(Some(0));
    }
    let mut needed = Needed::new(repository)?;
    let mut kept = repository.backups();
    kept.retain(|name| !names.contains(name));
    let read = kept
        .iter()
        .try_for_each(|name| add_needed(repository, name, &mut needed));
    if read.is_err() {
        // Otherwise the next backup would reuse the damaged data.
        repository.mark_damaged_files();
    }
    // If a kept backup is unreadable, no data is pruned. The records are still removed; otherwise
    // two unreadable backups would prevent each other's removal.
    let freed = repository.prune(names, read.is_ok().then_some(&needed))?;
    read.map(|()| freed)
        .map_err(with_context("no space was freed"))
}
