//! Snapshots of buckets. Taking one costs nothing, because it copies no rows. From then on, the
//! first change of a row preserves its previous value for the newest snapshot, together with its
//! block references ([`preserve`]). [`SnapshotView`] reads a bucket as it was: each row comes from
//! this snapshot or the next newer snapshot that preserved it, or else from the current state. A
//! removed snapshot stays in the list until [`reclaim`] has processed its rows in steps. Rows that
//! the next older snapshot needs move to that snapshot, and the others are deleted.
//!
//! A row that is newer than the snapshot gets an *absence marker*, which ends with the row. So
//! nothing remains of an object that was created and deleted since. Until [`make_exact`], a shard
//! follows the rules of release 0.3: markers stay, and content and parts get none, so their deletion
//! preserves them.

mod view;

pub(super) use view::SnapshotView;
pub use view::changed_since;

use super::Outcome;
use super::changes::{self, Changes, scan_prefix};
use super::registry::open_bucket_row;
use super::rows::{self, SnapshotRow};
use super::store::Rows;
use crate::Error;
use protocol::metadata::{BucketId, MetadataError, Reply, SNAPSHOTS_MAX, Snapshot};
use std::ops::ControlFlow::{Break, Continue};

/// The maximum number of rows that one step removes.
const ROWS_PER_STEP_MAX: usize = 256;
/// A step stops after this many lookups: of released blocks, and in newer snapshots.
const LOOKUPS_PER_STEP_MAX: usize = 2_048;

/// The snapshots of a bucket, the oldest first, dropped ones included.
fn all<R: Rows>(rows: &R, bucket: BucketId) -> Result<Vec<SnapshotRow>, Error> {
    Ok(changes::get(rows, &rows::snapshots(bucket), "snapshots")?.unwrap_or_default())
}

pub(super) fn list<R: Rows>(rows: &R, bucket: BucketId) -> Result<Outcome, Error> {
    let listed = all(rows, bucket)?.into_iter();
    let listed = listed.filter(|row| !row.dropped).map(|row| row.snapshot);
    Ok(Ok(Reply::Snapshots(listed.collect())))
}

/// Whether the bucket has a snapshot that was not removed.
pub(super) fn has_any<R: Rows>(rows: &R, bucket: BucketId) -> Result<bool, Error> {
    Ok(all(rows, bucket)?.iter().any(|row| !row.dropped))
}

pub(super) fn take<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    name: &str,
    until_ms: Option<u64>,
) -> Result<Outcome, Error> {
    let refused = |why: String| Ok(Err(MetadataError::Refused(why)));
    let Some(row) = open_bucket_row(changes.rows, bucket)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let mut all = all(changes.rows, bucket)?;
    if all.len() >= SNAPSHOTS_MAX {
        return refused(format!(
            "the bucket has reached the limit of {SNAPSHOTS_MAX} snapshots"
        ));
    }
    let mut listed = all.iter().filter(|row| !row.dropped);
    if listed.any(|row| row.snapshot.name == name) {
        return refused(format!("the bucket already has a snapshot named {name:?}"));
    }
    let newest = all.last().map_or(0, |row| row.snapshot.number);
    let snapshot = Snapshot {
        // Derived from the time, so that numbers are never reused.
        number: changes.at_ms.max(newest.saturating_add(1)),
        name: name.into(),
        at_ms: changes.at_ms,
        until_ms,
        objects: row.usage.objects,
        bytes: row.usage.bytes,
    };
    all.push(SnapshotRow {
        snapshot: snapshot.clone(),
        dropped: false,
    });
    changes.put(rows::snapshots(bucket), &all)?;
    Ok(Ok(Reply::Snapshot(snapshot)))
}

pub(super) fn remove<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    number: u64,
) -> Result<Outcome, Error> {
    let mut all = all(changes.rows, bucket)?;
    let found = all.iter_mut().find(|row| row.snapshot.number == number);
    if let Some(row) = found.filter(|row| !row.dropped) {
        row.dropped = true;
        changes.put(rows::snapshots(bucket), &all)?;
    }
    Ok(Ok(Reply::Done))
}

/// Whether this shard has applied [`AnyChange::MakeSnapshotsExact`](crate::AnyChange).
pub fn has_exact_snapshots<R: Rows>(rows: &R) -> Result<bool, Error> {
    Ok(rows.get(&rows::exact_snapshots())?.is_some())
}

pub(super) fn make_exact<R: Rows>(changes: &mut Changes<'_, R>) -> Outcome {
    changes.put_empty(rows::exact_snapshots());
    Ok(Reply::Done)
}

/// Saves the old value of each row that a command changes in the newest snapshot of the row's
/// bucket, unless it is saved there already.
pub(super) fn preserve<R: Rows>(changes: &mut Changes<'_, R>) -> Result<(), Error> {
    // The previous row's bucket, and its dependents.
    let mut cached: Option<(BucketId, Vec<u64>)> = None;
    let mut is_exact = false;
    let (mut preserved, mut obsolete_markers) = (Vec::new(), Vec::new());
    for (key, new) in changes.writes() {
        let Some(bucket) = rows::snapshot_bucket_of(key) else {
            continue;
        };
        if cached.as_ref().is_none_or(|(cached, _)| *cached != bucket) {
            let numbers = dependents(changes.rows, bucket)?;
            is_exact = !numbers.is_empty() && has_exact_snapshots(changes.rows)?;
            cached = Some((bucket, numbers));
        }
        let numbers = cached.as_ref().map_or(&[][..], |(_, numbers)| numbers);
        let Some(newest) = numbers.first() else {
            continue;
        };
        // Only the last one can end, because an earlier marker also hides the later values.
        if let Some(last) = find_preserved(changes.rows, bucket, numbers.iter().rev(), key)? {
            if is_exact && last.is_marker && new.is_none() {
                obsolete_markers.push(last.key);
            }
            continue;
        }
        let needs_marker = match is_exact {
            true => new.is_some(),
            false => !rows::is_content_or_part(key),
        };
        let value = changes.rows.get(key)?;
        let value = value.as_ref().map(AsRef::as_ref);
        let blocks = match value {
            None if !needs_marker => continue,
            None => Vec::new(),
            Some(value) => rows::blocks_in(key, value)?,
        };
        let row = rows::preserved(bucket, *newest, key);
        preserved.push((row, rows::preserved_value(value), blocks));
    }
    for (row, value, blocks) in preserved {
        changes.put_bytes(row, &value);
        changes.add_references(&blocks);
    }
    for marker in obsolete_markers {
        changes.delete(marker);
    }
    Ok(())
}

/// The numbers of a bucket's newest listed snapshot, and of the dropped snapshots that are newer.
fn dependents<R: Rows>(rows: &R, bucket: BucketId) -> Result<Vec<u64>, Error> {
    let all = all(rows, bucket)?;
    let newest = all.iter().rposition(|row| !row.dropped);
    Ok(numbers_from(&all, newest.unwrap_or(all.len())))
}

fn numbers_from(all: &[SnapshotRow], first: usize) -> Vec<u64> {
    all.iter()
        .skip(first)
        .map(|row| row.snapshot.number)
        .collect()
}

/// An `h` row.
struct PreservedRow {
    key: Vec<u8>,
    is_marker: bool,
}

/// Finds a row in the first of these snapshots that has its value or an absence marker.
fn find_preserved<'a, R: Rows>(
    rows: &R,
    bucket: BucketId,
    numbers: impl IntoIterator<Item = &'a u64>,
    original: &[u8],
) -> Result<Option<PreservedRow>, Error> {
    for number in numbers {
        let key = rows::preserved(bucket, *number, original);
        if let Some(value) = rows.get(&key)? {
            let is_marker = value.as_ref().is_empty();
            return Ok(Some(PreservedRow { key, is_marker }));
        }
    }
    Ok(None)
}

/// The oldest dropped or expired snapshot of a bucket, as an index into all its snapshots.
struct ObsoleteSnapshot {
    bucket: BucketId,
    all: Vec<SnapshotRow>,
    at: usize,
}

fn find_obsolete<R: Rows>(rows: &R, now_ms: u64) -> Result<Option<ObsoleteSnapshot>, Error> {
    let mut found = None;
    let from = rows::all_snapshots();
    scan_prefix(rows, &from, |key, value| {
        let all: Vec<SnapshotRow> = rows::decode(value, "snapshots")?;
        let is_obsolete = |row: &SnapshotRow| {
            row.dropped || row.snapshot.until_ms.is_some_and(|until| until <= now_ms)
        };
        let Some(at) = all.iter().position(is_obsolete) else {
            return Ok(Continue(()));
        };
        let bucket = rows::bucket_of(key)?;
        found = Some(ObsoleteSnapshot { bucket, all, at });
        Ok(Break(()))
    })?;
    Ok(found)
}

/// Whether some snapshot must be removed.
pub(super) fn reclaimable<R: Rows>(rows: &R, now_ms: u64) -> Result<bool, Error> {
    Ok(find_obsolete(rows, now_ms)?.is_some())
}

/// Removes some rows of one obsolete snapshot. The last step removes it from the list.
pub(super) fn reclaim<R: Rows>(changes: &mut Changes<'_, R>) -> Result<(), Error> {
    let Some(ObsoleteSnapshot {
        bucket,
        mut all,
        at,
    }) = find_obsolete(changes.rows, changes.at_ms)?
    else {
        return Ok(());
    };
    let Some(row) = all.get_mut(at) else {
        return Ok(());
    };
    let number = row.snapshot.number;
    if !row.dropped {
        // A separate step, because a later command's timestamp may precede the expiry.
        row.dropped = true;
        return changes.put(rows::snapshots(bucket), &all);
    }
    // All older snapshots are still listed, so the next older one needs these rows.
    let older = at.checked_sub(1).and_then(|older| all.get(older));
    let older = older.map(|row| row.snapshot.number);
    let from = rows::preserved_rows(bucket, number);
    let mut found = Vec::new();
    scan_prefix(changes.rows, &from, |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        Ok(match found.len() > ROWS_PER_STEP_MAX {
            true => Break(()),
            false => Continue(()),
        })
    })?;
    let is_exact = has_exact_snapshots(changes.rows)?;
    let newer = numbers_from(&all, at + 1);
    let mut lookups = 0;
    for (done, (key, value)) in found.into_iter().enumerate() {
        if done == ROWS_PER_STEP_MAX || lookups > LOOKUPS_PER_STEP_MAX {
            return Ok(());
        }
        let original = rows::original(&key);
        changes.delete(key);
        let kept = find_preserved(changes.rows, bucket, &older, &original)?;
        if let (Some(older), None) = (older, &kept) {
            changes.put_bytes(rows::preserved(bucket, older, &original), &value);
        } else if let Some(value) = rows::original_value(&value) {
            let released = rows::blocks_in(&original, value)?;
            changes.remove_references(&released);
            lookups += released.len();
        }
        if let Some(marker) = kept.filter(|kept| is_exact && kept.is_marker) {
            lookups += newer.len();
            if is_absent(changes.rows, bucket, &newer, &original)? {
                changes.delete(marker.key);
            }
        }
    }
    all.remove(at);
    match all.is_empty() {
        true => changes.delete(rows::snapshots(bucket)),
        false => changes.put(rows::snapshots(bucket), &all)?,
    }
    Ok(())
}

/// Whether a row is absent in the view that these snapshots and the current rows form.
fn is_absent<R: Rows>(
    rows: &R,
    bucket: BucketId,
    numbers: &[u64],
    original: &[u8],
) -> Result<bool, Error> {
    Ok(match find_preserved(rows, bucket, numbers, original)? {
        Some(preserved) => preserved.is_marker,
        None => rows.get(original)?.is_none(),
    })
}
