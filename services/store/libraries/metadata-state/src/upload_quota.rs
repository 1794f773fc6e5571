//! Counts the parts of uploads in progress towards the quota of their bucket.
//!
//! Only [`AnyChange::Counted`] does so; commands from earlier releases behave as before. The sum is
//! cached in the bucket's `y` row. [`AnyChange::CountUploads`] writes it, each counted command
//! updates it, and any other command that changes the sum removes it.

use super::changes::{self, Changes, scan_prefix};
use super::registry::{bucket_row, is_open};
use super::rows::{self, BucketRow, PartHead, UploadBytes};
use super::store::Rows;
use super::{AnyChange, Outcome, uploads};
use crate::Error;
use protocol::metadata::{BucketId, Change, Content, MetadataError, Reply};
use std::ops::ControlFlow;

impl AnyChange {
    /// Converts a client's change to [`AnyChange::Counted`]; returns other changes unmodified.
    #[must_use]
    pub fn counted(self) -> Self {
        let (change, witness) = match self {
            Self::Client(change) => (change, Vec::new()),
            Self::Witnessed { change, witness } => (change, witness),
            other => return other,
        };
        Self::Counted { change, witness }
    }
}

/// The bucket, if `change` affects its size and the bucket has a byte quota.
pub fn bucket_with_byte_quota<R: Rows>(
    rows: &R,
    change: &AnyChange,
) -> Result<Option<BucketId>, Error> {
    let (AnyChange::Client(change)
    | AnyChange::Witnessed { change, .. }
    | AnyChange::Metered { change, .. }) = change
    else {
        return Ok(None);
    };
    let (Change::PutObject { bucket, .. }
    | Change::PutPart { bucket, .. }
    | Change::CompleteUpload { bucket, .. }
    | Change::AbortUpload { bucket, .. }
    | Change::Import { bucket, .. }
    | Change::RestoreVersion { bucket, .. }) = change
    else {
        return Ok(None);
    };
    let row = bucket_row(rows, *bucket)?;
    Ok(row.and_then(|row| row.usage.quota.bytes_max.map(|_| *bucket)))
}

/// Whether the bucket's cached sum was computed at this roster version. An older sum can differ
/// between replicas: a release 0.2 node that joined later does not update its copy.
pub fn has_upload_count<R: Rows>(
    rows: &R,
    bucket: BucketId,
    roster_version: u64,
) -> Result<bool, Error> {
    Ok(cached(rows, bucket)?.is_some_and(|row| row.roster_version == roster_version))
}

fn cached<R: Rows>(rows: &R, bucket: BucketId) -> Result<Option<UploadBytes>, Error> {
    changes::get(rows, &rows::upload_bytes(bucket), "size of uploads")
}

/// The number of uploads in progress, and the size of their parts. Reads all their rows.
pub(super) fn scan<R: Rows>(rows: &R, bucket: BucketId) -> Result<(u64, u64), Error> {
    let from = rows::upload(bucket, "");
    let mut names = Vec::new();
    scan_prefix(rows, &from, |key, _| {
        let name = key.get(from.len()..).unwrap_or_default().to_vec();
        names.push(String::from_utf8(name).map_err(|_| Error::Damaged("upload"))?);
        Ok(ControlFlow::Continue(()))
    })?;
    let mut bytes = 0u64;
    for name in &names {
        bytes = bytes.saturating_add(upload_size(rows, bucket, name)?);
    }
    Ok((names.len() as u64, bytes))
}

fn upload_size<R: Rows>(rows: &R, bucket: BucketId, upload: &str) -> Result<u64, Error> {
    let parts = uploads::stored_parts(rows, bucket, upload)?;
    let sizes = parts.values().map(|(size, _)| *size);
    Ok(sizes.fold(0, u64::saturating_add))
}

/// See [`AnyChange::CountUploads`].
pub(super) fn count<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    roster_version: u64,
) -> Result<Outcome, Error> {
    if is_open(changes.rows, bucket)? && !has_upload_count(changes.rows, bucket, roster_version)? {
        let row = UploadBytes {
            bytes: scan(changes.rows, bucket)?.1,
            roster_version,
        };
        changes.put(rows::upload_bytes(bucket), &row)?;
    }
    Ok(Ok(Reply::Done))
}

/// Removes the cached sum if `change` could make it stale.
pub(super) fn invalidate<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &Change,
) -> Result<(), Error> {
    match change {
        Change::PutPart { bucket, .. }
        | Change::CompleteUpload { bucket, .. }
        | Change::AbortUpload { bucket, .. }
        | Change::Import { bucket, .. }
        | Change::RestoreVersion { bucket, .. } => discard_count(changes, *bucket),
        _ => Ok(()),
    }
}

/// Removes the cached sum.
pub(super) fn discard_count<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
) -> Result<(), Error> {
    let key = rows::upload_bytes(bucket);
    if changes.has(&key)? {
        changes.delete(key);
    }
    Ok(())
}

/// Applies `change` by calling `apply`. Refuses it if it makes objects and parts together grow
/// beyond the quota.
pub(super) fn apply_counted<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &Change,
    apply: impl FnOnce(&mut Changes<'_, R>) -> Result<Outcome, Error>,
) -> Result<Outcome, Error> {
    let outcome = apply(changes)?;
    let (Ok(_), Some(bucket)) = (&outcome, change.bucket()) else {
        return Ok(outcome);
    };
    // `changes.rows` still has the state before the command.
    let written: Option<BucketRow> = changes.get(&rows::bucket(bucket), "bucket")?;
    let (Some(before), Some(after)) = (bucket_row(changes.rows, bucket)?, written) else {
        return Ok(outcome);
    };
    let row = cached(changes.rows, bucket)?;
    let parts_before = match row {
        Some(row) => row.bytes,
        None => scan(changes.rows, bucket)?.1,
    };
    let (added, removed) = difference(changes.rows, bucket, change)?;
    let parts_after = parts_before.saturating_sub(removed).saturating_add(added);
    let total = after.usage.bytes.saturating_add(parts_after);
    let grows = total > before.usage.bytes.saturating_add(parts_before);
    let bytes_max = after.usage.quota.bytes_max;
    if let Some(max) = bytes_max.filter(|max| grows && total > *max) {
        return Ok(Err(MetadataError::QuotaExceeded(format!(
            "The bucket may hold at most {max} bytes, older versions and unfinished multipart \
             uploads included; these uploads hold {parts_before} bytes"
        ))));
    }
    if let Some(row) = row {
        let bytes = parts_after;
        changes.put(rows::upload_bytes(bucket), &UploadBytes { bytes, ..row })?;
    }
    Ok(outcome)
}

/// The bytes that a successful `change` adds to the uploads in progress, and the bytes that it
/// removes.
fn difference<R: Rows>(rows: &R, bucket: BucketId, change: &Change) -> Result<(u64, u64), Error> {
    let ended_upload = match change {
        Change::PutPart {
            upload,
            number,
            part,
            ..
        } => {
            let key = rows::part(bucket, upload, *number);
            let replaced: Option<PartHead> = changes::get(rows, &key, "part")?;
            return Ok((part.size, replaced.map_or(0, |head| head.size)));
        }
        Change::CompleteUpload { upload, .. } | Change::AbortUpload { upload, .. } => upload,
        _ => {
            let object = change.stored_version().and_then(|one| one.object.as_ref());
            match object.map(|object| &object.content) {
                Some(Content::Parts { upload, .. }) => upload,
                _ => return Ok((0, 0)),
            }
        }
    };
    // A repeated completion succeeds even though its upload has already ended.
    match rows.get(&rows::upload(bucket, ended_upload))? {
        Some(_) => Ok((0, upload_size(rows, bucket, ended_upload)?)),
        None => Ok((0, 0)),
    }
}
