//! The vault: a key-value store for small values and their secrets. This module never decrypts the
//! secrets.

use super::Outcome;
use super::changes::{self, Changes, scan_range};
use super::listing::PAGE_BYTES_MAX;
use super::rows;
use super::store::Rows;
use crate::Error;
use protocol::metadata::{MetadataError, PAGE_MAX, Reply, VaultEntry, VaultSecret};
use std::ops::ControlFlow::{Break, Continue};

pub(super) fn get<R: Rows>(rows: &R, name: &str) -> Result<Option<VaultEntry>, Error> {
    changes::get(rows, &rows::vault_entry(name), "vault entry")
}

/// Lists a page of the entries with a prefix, without their secrets. If `due_ms` is given, lists
/// only entries that are due before it.
pub(super) fn list<R: Rows>(
    rows: &R,
    prefix: &str,
    after: Option<&str>,
    due_ms: Option<u64>,
) -> Result<Outcome, Error> {
    let start = rows::vault_entry(prefix);
    let end = rows::prefix_end(start.clone());
    let from = after.map_or(start.clone(), |after| {
        start.max(rows::successor(rows::vault_entry(after)))
    });
    let (mut entries, mut next) = (Vec::new(), None);
    let (mut room, mut rows_read) = (PAGE_BYTES_MAX, 0);
    let mut last: Option<String> = None;
    scan_range(rows, &from, &end, |_, value| {
        // Skipped entries also count towards the limit, which bounds the duration of a call.
        rows_read += 1;
        if value.len() > room || rows_read > PAGE_MAX {
            next = last.clone();
            return Ok(Break(()));
        }
        let entry: VaultEntry = rows::decode(value, "vault entry")?;
        last = Some(entry.name.clone());
        let is_due = |due_ms| entry.due_ms.is_some_and(|at_ms| at_ms < due_ms);
        if due_ms.is_none_or(is_due) {
            room -= value.len();
            entries.push(VaultEntry {
                secret: VaultSecret::Hidden,
                ..entry
            });
        }
        Ok(Continue(()))
    })?;
    Ok(Ok(Reply::VaultEntries { entries, next }))
}

/// The sum of the revisions of the entries with a prefix.
pub(super) fn sum_revisions<R: Rows>(rows: &R, prefix: &str) -> Result<u64, Error> {
    let start = rows::vault_entry(prefix);
    let mut sum = 0;
    scan_range(
        rows,
        &start,
        &rows::prefix_end(start.clone()),
        |_, value| {
            sum += rows::decode::<VaultEntry>(value, "vault entry")?.revision;
            Ok(Continue(()))
        },
    )?;
    Ok(sum)
}

/// Checks that the caller has seen the current revision of an entry.
fn has_revision<R: Rows>(rows: &R, name: &str, revision: u64) -> Result<bool, Error> {
    Ok(get(rows, name)?.map_or(0, |entry| entry.revision) == revision)
}

pub(super) fn put<R: Rows>(
    changes: &mut Changes<'_, R>,
    entry: &VaultEntry,
) -> Result<Outcome, Error> {
    if !has_revision(changes.rows, &entry.name, entry.revision)? {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    let new = VaultEntry {
        revision: entry.revision + 1,
        ..entry.clone()
    };
    changes.put(rows::vault_entry(&entry.name), &new)?;
    Ok(Ok(Reply::Done))
}

pub(super) fn delete<R: Rows>(
    changes: &mut Changes<'_, R>,
    name: &str,
    revision: u64,
) -> Result<Outcome, Error> {
    if !has_revision(changes.rows, name, revision)? {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    changes.delete(rows::vault_entry(name));
    Ok(Ok(Reply::Done))
}
