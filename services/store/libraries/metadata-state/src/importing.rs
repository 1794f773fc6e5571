//! Imports from another store. While one runs, the bucket records the last writer of each key, so
//! that the import never undoes a client's write or deletion.

use super::Outcome;
use super::changes::{self, Changes, has_prefix, scan_prefix};
use super::objects::{self, ObjectKey, head};
use super::restoring::{self, reference_content};
use super::rows::{self, ObjectHead, OlderVersion};
use super::store::Rows;
use super::{quotas, versions};
use crate::Error;
use protocol::import::{ImportStep, Origin};
use protocol::metadata::{
    Attributes, BucketId, Change, MetadataError, Reply, StoredVersion, VersionId, Versioning,
};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// The maximum number of rows that one [`ImportStep::End`] removes.
const BATCH_ROWS_MAX: usize = 2_000;

/// The `i` row of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Running,
    /// The import's `t` rows are being removed, so they are incomplete.
    Ending,
}

fn phase<R: Rows>(rows: &R, bucket: BucketId) -> Result<Option<Phase>, Error> {
    changes::get(rows, &rows::import(bucket), "import")
}

/// Whether the bucket still has import rows.
pub(super) fn is_unfinished<R: Rows>(rows: &R, bucket: BucketId) -> Result<bool, Error> {
    Ok(phase(rows, bucket)?.is_some())
}

/// The origin of a key. Versions without a recorded origin predate the import, so they count as
/// written by a client.
fn origin<R: Rows>(rows: &R, bucket: BucketId, key: &str) -> Result<Origin, Error> {
    if let Some(origin) = changes::get(rows, &rows::origin(bucket, key), "origin")? {
        return Ok(origin);
    }
    let exists = rows.get(&rows::object(bucket, key))?.is_some()
        || has_prefix(rows, rows::older_of(bucket, key))?;
    Ok(match exists {
        true => Origin::Client,
        false => Origin::Unknown,
    })
}

/// The origins of these keys. Without a running import, every origin is `Client`.
pub(super) fn origins<R: Rows>(
    rows: &R,
    bucket: BucketId,
    keys: &[String],
    are_prefixes: bool,
) -> Result<Outcome, Error> {
    if phase(rows, bucket)? != Some(Phase::Running) {
        return Ok(Ok(Reply::Origins(vec![Origin::Client; keys.len()])));
    }
    let origins = keys.iter().map(|key| match are_prefixes {
        false => origin(rows, bucket, key),
        true if has_prefix(rows, rows::origins(bucket, key))? => Ok(Origin::Client),
        true => Ok(Origin::Unknown),
    });
    Ok(Ok(Reply::Origins(origins.collect::<Result<_, _>>()?)))
}

/// Records a client's change that succeeded with `reply`.
pub(super) fn record<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &Change,
    reply: &Reply,
) -> Result<(), Error> {
    match change {
        Change::PutObject { bucket, key, .. }
        | Change::CompleteUpload { bucket, key, .. }
        | Change::ChangeAttributes { bucket, key, .. } => record_key(changes, *bucket, key, None),
        Change::RestoreVersion { bucket, version } => {
            record_key(changes, *bucket, &version.key, None)
        }
        Change::RenameObject {
            bucket,
            source,
            key,
            ..
        } => {
            record_key(changes, *bucket, source, Some(VersionId::Null))?;
            record_key(changes, *bucket, key, None)
        }
        Change::DeleteObject {
            bucket,
            key,
            version,
            ..
        } => {
            let is_unversioned = matches!(reply, Reply::Deleted { version: None, .. });
            let removed = version.or(is_unversioned.then_some(VersionId::Null));
            record_key(changes, *bucket, key, removed)
        }
        _ => Ok(()),
    }
}

/// Records that a client changed a key, and which version it removed.
pub(super) fn record_key<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    key: &str,
    removed: Option<VersionId>,
) -> Result<(), Error> {
    if phase(changes.rows, bucket)? != Some(Phase::Running) {
        return Ok(());
    }
    if let Some(version) = removed {
        changes.put_empty(rows::removed_version(bucket, key, version));
    }
    changes.put(rows::origin(bucket, key), &Origin::Client)
}

pub(super) fn step<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    step: &ImportStep,
) -> Result<Outcome, Error> {
    let key = match step {
        ImportStep::Put(StoredVersion { key, .. }) | ImportStep::Remove { key, .. } => key,
        ImportStep::Begin | ImportStep::End => "",
    };
    let Some(target) = ObjectKey::find(changes.rows, bucket, key)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let done = match (step, phase(changes.rows, bucket)?) {
        (ImportStep::End, _) => return end(changes, bucket),
        (ImportStep::Begin, None | Some(Phase::Running)) => {
            Ok(changes.put(rows::import(bucket), &Phase::Running)?)
        }
        (ImportStep::Put(version), Some(Phase::Running)) => put(changes, target, version)?,
        (ImportStep::Remove { version, .. }, Some(Phase::Running)) => {
            remove(changes, target, *version)?
        }
        _ => Err(MetadataError::WrongBucketState(
            "its import has ended".into(),
        )),
    };
    Ok(done.map(|()| Reply::More(false)))
}

fn put<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: ObjectKey<'_>,
    version: &StoredVersion,
) -> Result<Result<(), MetadataError>, Error> {
    let (bucket, key) = (target.bucket, target.key);
    let is_versioned = target.row.versioning != Versioning::Off;
    let id = match is_versioned {
        true => version.id(),
        false => VersionId::Null,
    };
    if origin(changes.rows, bucket, key)? == Origin::Client {
        // The import may only add versions that are older than the client's newest version.
        let newest = match head(changes.rows, bucket, key)? {
            Some(current) => Some(current.version),
            None => versions::newest_noncurrent_row(changes.rows, bucket, key, None)?
                .as_ref()
                .map(OlderVersion::version),
        };
        let is_history = is_versioned && newest.is_some_and(|newest| version.order < newest.order);
        if !is_history || changes.has(&rows::removed_version(bucket, key, id))? {
            return Ok(Err(MetadataError::PreconditionFailed));
        }
    } else {
        changes.put(rows::origin(bucket, key), &Origin::Imported)?;
        if let Ok(old) = versions::find(changes.rows, bucket, key, Some(id))? {
            return replace(changes, target, old, version);
        }
    }
    Ok(restoring::restore(changes, bucket, version)?.map(drop))
}

/// Replaces an imported version in one step, so that readers never find the key missing.
fn replace<R: Rows>(
    changes: &mut Changes<'_, R>,
    mut target: ObjectKey<'_>,
    mut old: ObjectHead,
    version: &StoredVersion,
) -> Result<Result<(), MetadataError>, Error> {
    let Some(object) = &version.object else {
        return Ok(Err(MetadataError::PreconditionFailed));
    };
    if old.etag == object.etag {
        // The content is unchanged, so the old store's current lock settings may replace these.
        old.attributes = Attributes::default();
    }
    let before = target.row.usage;
    let mut new = restoring::head_of(object, version.modified_ms, old.version);
    if let Err(error) = objects::drop_version(changes, &mut target, old, true)? {
        return Ok(Err(error));
    }
    if let Err(error) = reference_content(changes, &target, object)? {
        return Ok(Err(error));
    }
    objects::add_to_usage(changes, &mut target, &mut new)?;
    versions::update_head(changes, target.bucket, target.key, new)?;
    changes.put(rows::bucket(target.bucket), &target.row)?;
    Ok(quotas::check(&before, &target.row.usage))
}

fn remove<R: Rows>(
    changes: &mut Changes<'_, R>,
    mut target: ObjectKey<'_>,
    version: VersionId,
) -> Result<Result<(), MetadataError>, Error> {
    if origin(changes.rows, target.bucket, target.key)? == Origin::Client {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    let current = head(changes.rows, target.bucket, target.key)?;
    let removed = versions::remove(changes, &mut target, current, version, true)?;
    changes.put(rows::bucket(target.bucket), &target.row)?;
    Ok(removed.map(drop))
}

fn end<R: Rows>(changes: &mut Changes<'_, R>, bucket: BucketId) -> Result<Outcome, Error> {
    let mut batch = Vec::new();
    scan_prefix(changes.rows, &rows::origins(bucket, ""), |key, _| {
        batch.push(key.to_vec());
        Ok(match batch.len() < BATCH_ROWS_MAX {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })
    })?;
    let has_more = batch.len() == BATCH_ROWS_MAX;
    batch.into_iter().for_each(|row| changes.delete(row));
    match has_more {
        true => changes.put(rows::import(bucket), &Phase::Ending)?,
        false => changes.delete(rows::import(bucket)),
    }
    Ok(Ok(Reply::More(has_more)))
}
