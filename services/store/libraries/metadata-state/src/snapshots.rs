//! Snapshots of buckets. Taking one costs nothing, because it copies no rows. From then on, the
//! first change of a row preserves its previous value for the newest snapshot, together with its
//! block references ([`preserve`]). [`SnapshotView`] reads a bucket as it was: each row comes from
//! this snapshot or the next newer snapshot that preserved it, or else from the current state. A
//! removed snapshot stays in the list until [`reclaim`] has processed its rows in steps. Rows that
//! the next older snapshot needs move to that snapshot, and the others are deleted.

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
/// A step stops once it has released more than this many blocks.
const BLOCKS_PER_STEP_MAX: usize = 2_048;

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

/// Saves the old value of each row that a command changes in the newest snapshot of the row's
/// bucket, unless it is saved there already.
pub(super) fn preserve<R: Rows>(changes: &mut Changes<'_, R>) -> Result<(), Error> {
    // A cache for the previous row's bucket: its newest listed snapshot, followed by the dropped
    // snapshots that are newer.
    let mut cached: Option<(BucketId, Vec<u64>)> = None;
    let mut preserved = Vec::new();
    for key in changes.written_keys() {
        let Some(bucket) = rows::snapshot_bucket_of(key) else {
            continue;
        };
        if cached.as_ref().is_none_or(|(cached, _)| *cached != bucket) {
            let all = all(changes.rows, bucket)?;
            let newest = all.iter().rposition(|row| !row.dropped);
            let dependents = newest
                .and_then(|newest| all.get(newest..))
                .unwrap_or_default();
            let numbers = dependents.iter().map(|row| row.snapshot.number);
            cached = Some((bucket, numbers.collect()));
        }
        let numbers = cached.as_ref().map_or(&[][..], |(_, numbers)| numbers);
        let Some(newest) = numbers.first() else {
            continue;
        };
        let mut is_preserved = false;
        for number in numbers {
            let row = rows::preserved(bucket, *number, key);
            is_preserved |= changes.rows.get(&row)?.is_some();
        }
        if is_preserved {
            continue;
        }
        let value = changes.rows.get(key)?;
        let value = value.as_ref().map(AsRef::as_ref);
        let blocks = match value {
            None if !rows::needs_absence_marker(key) => continue,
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
    Ok(())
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
    let mut blocks = 0;
    for (done, (key, value)) in found.into_iter().enumerate() {
        if done == ROWS_PER_STEP_MAX || blocks > BLOCKS_PER_STEP_MAX {
            return Ok(());
        }
        let original = rows::original(&key);
        let moved = older.map(|older| rows::preserved(bucket, older, &original));
        match moved {
            Some(moved) if !changes.has(&moved)? => changes.put_bytes(moved, &value),
            _ => {
                if let Some(value) = rows::original_value(&value) {
                    let released = rows::blocks_in(&original, value)?;
                    changes.remove_references(&released);
                    blocks += released.len();
                }
            }
        }
        changes.delete(key);
    }
    all.remove(at);
    match all.is_empty() {
        true => changes.delete(rows::snapshots(bucket)),
        false => changes.put(rows::snapshots(bucket), &all)?,
    }
    Ok(())
}
