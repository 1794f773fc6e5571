//! Measures the footprint of a bucket, which counts towards the quota of its user.
//!
//! The bucket's own row has the objects and their older versions. The rest is the *overhead*:
//! delete markers, unfinished uploads with their parts, and the objects that snapshots keep. It is a
//! sum over rows. [`AnyChange::MeterBucket`](crate::AnyChange::MeterBucket) stores the sum in the
//! `z` row, and from then on [`track`] updates it from the rows that each command writes.

use super::Outcome;
use super::changes::{self, Changes, has_prefix, scan_prefix};
use super::registry::bucket_row;
use super::rows::{self, BucketRow, ListedOlderVersion, ObjectHead, OlderVersion, PartHead};
use super::store::Rows;
use crate::Error;
use protocol::metadata::{BucketId, Content, Footprint, Reply};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const OVERHEAD: &str = "overhead of a bucket";

/// The footprint of a bucket in this shard; zero if it does not exist. Scans the rows of a bucket
/// for which [`needs_meter`] is true.
pub fn footprint<R: Rows>(rows: &R, bucket: BucketId) -> Result<Footprint, Error> {
    let Some(row) = bucket_row(rows, bucket)? else {
        return Ok(Footprint::default());
    };
    let overhead = match changes::get(rows, &rows::overhead(bucket), OVERHEAD)? {
        Some(overhead) => overhead,
        None => scan_overhead(rows, bucket)?,
    };
    Ok(versions_of(&row).plus(overhead))
}

/// The footprint of a bucket after the command, whose changes must be complete.
pub(super) fn footprint_after<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
) -> Result<Footprint, Error> {
    changes.add_derived_rows()?;
    let row: Option<BucketRow> = changes.get(&rows::bucket(bucket), "bucket")?;
    let overhead: Option<Footprint> = changes.get(&rows::overhead(bucket), OVERHEAD)?;
    let versions = row.as_ref().map(versions_of).unwrap_or_default();
    Ok(versions.plus(overhead.unwrap_or_default()))
}

/// Whether the bucket exists, and its overhead is not stored yet.
pub fn needs_meter<R: Rows>(rows: &R, bucket: BucketId) -> Result<bool, Error> {
    Ok(rows.get(&rows::overhead(bucket))?.is_none() && rows.get(&rows::bucket(bucket))?.is_some())
}

/// Whether [`footprint`] would have to scan rows of this bucket.
pub fn is_costly_to_measure<R: Rows>(rows: &R, bucket: BucketId) -> Result<bool, Error> {
    Ok(needs_meter(rows, bucket)?
        && (has_prefix(rows, rows::older(bucket, ""))?
            || has_prefix(rows, rows::upload(bucket, ""))?
            || has_prefix(rows, rows::all_preserved_rows(bucket))?))
}

/// See [`AnyChange::MeterBucket`](crate::AnyChange::MeterBucket).
pub(super) fn meter<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
) -> Result<Outcome, Error> {
    if needs_meter(changes.rows, bucket)? {
        let overhead = scan_overhead(changes.rows, bucket)?;
        changes.put(rows::overhead(bucket), &overhead)?;
    }
    Ok(Ok(Reply::Done))
}

/// Removes the stored overhead of a bucket that is being deleted.
pub(super) fn discard<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
) -> Result<(), Error> {
    let key = rows::overhead(bucket);
    if changes.has(&key)? {
        changes.delete(key);
    }
    Ok(())
}

/// Updates the stored overhead of each bucket whose rows the command changes.
pub(super) fn track<R: Rows>(changes: &mut Changes<'_, R>) -> Result<(), Error> {
    // `None` for a bucket without a stored overhead.
    let mut overheads: BTreeMap<BucketId, Option<Footprint>> = BTreeMap::new();
    for (key, new) in changes.writes() {
        if !matches!(key.first(), Some(b'v' | b'h' | b'U' | b'p')) {
            continue;
        }
        let bucket = rows::bucket_of(key)?;
        let overhead = match overheads.get(&bucket) {
            Some(overhead) => *overhead,
            None => changes.get(&rows::overhead(bucket), OVERHEAD)?,
        };
        let overhead = overhead.map(|overhead| after_write(changes, overhead, key, new));
        overheads.insert(bucket, overhead.transpose()?);
    }
    for (bucket, overhead) in overheads {
        if let Some(overhead) = overhead {
            changes.put(rows::overhead(bucket), &overhead)?;
        }
    }
    Ok(())
}

/// The overhead after one row has got a new value, or was removed.
fn after_write<R: Rows>(
    changes: &Changes<'_, R>,
    overhead: Footprint,
    key: &[u8],
    new: Option<&[u8]>,
) -> Result<Footprint, Error> {
    // A part counts only while its upload is in progress.
    if key.first() == Some(&b'p') && !changes.has(&rows::upload_of_part(key)?)? {
        return Ok(overhead);
    }
    let old = changes.rows.get(key)?;
    let weigh =
        |value: Option<&[u8]>| value.map_or(Ok(Footprint::default()), |value| weight(key, value));
    let mut removed = weigh(old.as_ref().map(AsRef::as_ref))?;
    if key.first() == Some(&b'U') && old.is_some() && new.is_none() {
        removed = removed.plus(parts_of(changes.rows, key)?);
    }
    Ok(overhead.plus(weigh(new)?).minus(removed))
}

/// Computes the overhead of a bucket from its rows.
pub(super) fn scan_overhead<R: Rows>(rows: &R, bucket: BucketId) -> Result<Footprint, Error> {
    let mut uploads = Vec::new();
    scan_prefix(rows, &rows::upload(bucket, ""), |key, _| {
        uploads.push(key.to_vec());
        Ok(ControlFlow::Continue(()))
    })?;
    let mut total =
        sum(rows, &rows::older(bucket, ""))?.plus(sum(rows, &rows::all_preserved_rows(bucket))?);
    for upload in uploads {
        total = total.plus(one(0)).plus(parts_of(rows, &upload)?);
    }
    Ok(total)
}

/// The weight of the parts of the upload whose `U` row has this key.
fn parts_of<R: Rows>(rows: &R, upload: &[u8]) -> Result<Footprint, Error> {
    let (bucket, name) = rows::upload_of(upload)?;
    sum(rows, &rows::parts(bucket, name))
}

fn sum<R: Rows>(rows: &R, prefix: &[u8]) -> Result<Footprint, Error> {
    let mut total = Footprint::default();
    scan_prefix(rows, prefix, |key, value| {
        total = total.plus(weight(key, value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(total)
}

/// What one row adds to the overhead.
fn weight(key: &[u8], value: &[u8]) -> Result<Footprint, Error> {
    Ok(match key.first() {
        Some(b'U') => one(0),
        Some(b'p') => one(rows::decode::<PartHead>(value, "part")?.size),
        Some(b'v') => match rows::decode_listed(value)? {
            ListedOlderVersion::Object(_) => Footprint::default(),
            ListedOlderVersion::Marker { .. } => one(0),
        },
        Some(b'h') => match rows::original_value(value) {
            Some(value) => preserved_weight(&rows::original(key), value)?,
            // An absence marker. That of content or a part ends with a row that counts.
            None if rows::is_content_or_part(&rows::original(key)) => Footprint::default(),
            None => one(0),
        },
        _ => Footprint::default(),
    })
}

/// The weight of a row that a snapshot keeps. Bytes count in the row that holds them, because a
/// snapshot can keep parts and content without their head.
fn preserved_weight(key: &[u8], value: &[u8]) -> Result<Footprint, Error> {
    let of_head = |head: ObjectHead| one(head.content.as_ref().map_or(0, content_bytes));
    Ok(match key.first() {
        Some(b'o') => of_head(rows::decode(value, "object")?),
        Some(b'v') => match rows::decode(value, "version")? {
            OlderVersion::Object(head) => of_head(head),
            OlderVersion::Marker { .. } => one(0),
        },
        Some(b'c') => Footprint {
            bytes: content_bytes(&rows::decode(value, "content")?),
            objects: 0,
        },
        Some(b'p') => one(rows::decode::<PartHead>(value, "part")?.size),
        _ => Footprint::default(),
    })
}

fn content_bytes(content: &Content) -> u64 {
    match content {
        Content::Inline(bytes) => bytes.len() as u64,
        Content::Blocks(blocks) => blocks.iter().map(|block| u64::from(block.length)).sum(),
        Content::Parts { .. } | Content::Remote(_) => 0,
    }
}

fn one(bytes: u64) -> Footprint {
    Footprint { bytes, objects: 1 }
}

fn versions_of(row: &BucketRow) -> Footprint {
    Footprint {
        bytes: row.usage.bytes,
        objects: row.usage.objects,
    }
}
