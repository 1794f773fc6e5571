//! Versions: finds and removes them, replaces the current version, and restores an older one as the
//! current version.
//!
//! The invariants of the rows are documented in [`super::rows`].

use super::changes::{self, Changes, scan_prefix};
use super::objects::{ObjectKey, drop_version, head};
use super::registry::is_open;
use super::rows::{self, ObjectHead, OlderVersion, Version};
use super::store::Rows;
use crate::Error;
use protocol::metadata::{BucketId, MetadataError, VersionId, Versioning};
use std::ops::ControlFlow;

/// Version sequence numbers (`order`) per millisecond. A version's number is derived from the time,
/// so that it is not reused in a later bucket with the same name.
const ORDERS_PER_MS: u64 = 1 << 16;

/// Finds a version, or the current one if `version` is `None`. The inner error says why it was not
/// found.
pub(super) fn find<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
    version: Option<VersionId>,
) -> Result<Result<ObjectHead, MetadataError>, Error> {
    let current = head(rows, bucket, key)?;
    let Some(version) = version else {
        return match current {
            Some(current) => Ok(Ok(current)),
            None => Ok(Err(absence_error(rows, bucket, key)?)),
        };
    };
    if let Some(current) = current.filter(|current| current.version.id() == version) {
        return Ok(Ok(current));
    }
    Ok(match older(rows, bucket, key, version)? {
        Some(OlderVersion::Object(found)) => Ok(found),
        Some(OlderVersion::Marker {
            version,
            modified_ms,
        }) => Err(marker(version, modified_ms)),
        None if is_open(rows, bucket)? => Err(MetadataError::NoSuchVersion),
        None => Err(MetadataError::NoSuchBucket),
    })
}

/// The reason why a key has no current object.
fn absence_error<R: Rows>(rows: &R, bucket: BucketId, key: &str) -> Result<MetadataError, Error> {
    let Some(target) = ObjectKey::find(rows, bucket, key)? else {
        return Ok(MetadataError::NoSuchBucket);
    };
    if target.row.versioning == Versioning::Off {
        return Ok(MetadataError::NoSuchKey);
    }
    Ok(match newest_noncurrent_row(rows, bucket, key, None)? {
        Some(OlderVersion::Marker {
            version,
            modified_ms,
        }) => marker(version, modified_ms),
        Some(OlderVersion::Object(_)) => {
            return Err(Error::Damaged("version without a current one"));
        }
        None => MetadataError::NoSuchKey,
    })
}

fn marker(version: Version, modified_ms: u64) -> MetadataError {
    MetadataError::DeleteMarker {
        version: version.id(),
        modified_ms,
    }
}

/// Finds a version in the `v` rows.
pub(super) fn older<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
    version: VersionId,
) -> Result<Option<OlderVersion>, Error> {
    let order = match version {
        VersionId::Number(order) => Some(order),
        VersionId::Null => changes::get(rows, &rows::older_null(bucket, key), "null version")?,
    };
    let Some(order) = order else { return Ok(None) };
    let found: Option<OlderVersion> =
        changes::get(rows, &rows::older_version(bucket, key, order), "version")?;
    // The version `null` also has an order, but cannot be requested by that number.
    Ok(found.filter(|older| older.version().id() == version))
}

/// The newest version in the `v` rows of a key, except the one with the order `except`.
pub(super) fn newest_noncurrent_row<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
    except: Option<u64>,
) -> Result<Option<OlderVersion>, Error> {
    let from = rows::older_of(bucket, key);
    let mut newest = None;
    scan_prefix(rows, &from, |_, value| {
        let older: OlderVersion = rows::decode(value, "version")?;
        if Some(older.version().order) == except {
            return Ok(ControlFlow::Continue(()));
        }
        newest = Some(older);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(newest)
}

/// Prepares a key for a new version and returns the position of the new version. The bucket's
/// versioning determines whether `current` is removed or becomes an older version.
pub(super) fn allocate_version<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &mut ObjectKey<'_>,
    current: Option<ObjectHead>,
) -> Result<Result<Version, MetadataError>, Error> {
    let versioning = target.row.versioning;
    match (versioning, current) {
        (Versioning::Off, None) => return Ok(Ok(Version::UNVERSIONED)),
        (Versioning::Off, Some(current)) => {
            return Ok(
                drop_version(changes, target, current, false)?.map(|()| Version::UNVERSIONED)
            );
        }
        (Versioning::Suspended, Some(current)) if current.version.null => {
            changes.delete(rows::object(target.bucket, target.key));
            if let Err(error) = drop_version(changes, target, current, false)? {
                return Ok(Err(error));
            }
        }
        (_, Some(current)) => {
            changes.delete(rows::object(target.bucket, target.key));
            put_older(changes, target, OlderVersion::Object(current))?;
        }
        (_, None) => {}
    }
    let null = versioning == Versioning::Suspended;
    if null {
        let older = older(changes.rows, target.bucket, target.key, VersionId::Null)?;
        if let Some(older) = older
            && let Err(error) = remove_older(changes, target, older, false)?
        {
            return Ok(Err(error));
        }
    }
    let now = changes.at_ms.saturating_mul(ORDERS_PER_MS);
    let next = target.row.last_version.checked_add(1);
    let order = next.ok_or(Error::Damaged("version number"))?.max(now);
    target.row.last_version = order;
    Ok(Ok(Version { order, null }))
}

/// Adds a delete marker as the newest version of a key, and returns the marker's id.
pub(super) fn mark_deleted<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &mut ObjectKey<'_>,
    current: Option<ObjectHead>,
) -> Result<Result<VersionId, MetadataError>, Error> {
    let version = match allocate_version(changes, target, current)? {
        Ok(version) => version,
        Err(error) => return Ok(Err(error)),
    };
    let modified_ms = changes.at_ms;
    put_older(
        changes,
        target,
        OlderVersion::Marker {
            version,
            modified_ms,
        },
    )?;
    Ok(Ok(version.id()))
}

/// The result of a removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removed {
    /// The version does not exist, so nothing was removed.
    Nothing,
    /// An object.
    Object,
    /// A delete marker.
    Marker,
}

/// Removes exactly one version. If it was the newest, the version before it becomes the current one
/// again.
pub(super) fn remove<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &mut ObjectKey<'_>,
    current: Option<ObjectHead>,
    version: VersionId,
    bypass: bool,
) -> Result<Result<Removed, MetadataError>, Error> {
    let is_deleted = current.is_none();
    if let Some(current) = current.filter(|current| current.version.id() == version) {
        changes.delete(rows::object(target.bucket, target.key));
        if let Err(error) = drop_version(changes, target, current, bypass)? {
            return Ok(Err(error));
        }
        promote(changes, target, None)?;
        return Ok(Ok(Removed::Object));
    }
    let Some(older) = older(changes.rows, target.bucket, target.key, version)? else {
        return Ok(Ok(Removed::Nothing));
    };
    let (order, removed) = match &older {
        OlderVersion::Object(head) => (head.version.order, Removed::Object),
        OlderVersion::Marker { version, .. } => (version.order, Removed::Marker),
    };
    if let Err(error) = remove_older(changes, target, older, bypass)? {
        return Ok(Err(error));
    }
    if is_deleted {
        promote(changes, target, Some(order))?;
    }
    Ok(Ok(removed))
}

/// Makes the newest version in the `v` rows the current one, unless it is a delete marker. Ignores
/// the row with the order `except`, which is being removed.
fn promote<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &ObjectKey<'_>,
    except: Option<u64>,
) -> Result<(), Error> {
    // A bucket without versions has no `v` rows, so a search is unnecessary.
    if target.row.versioning == Versioning::Off {
        return Ok(());
    }
    let newest = newest_noncurrent_row(changes.rows, target.bucket, target.key, except)?;
    if let Some(OlderVersion::Object(newest)) = newest {
        delete_older(changes, target, newest.version);
        changes.put(rows::object(target.bucket, target.key), &newest)?;
    }
    Ok(())
}

pub(super) fn put_older<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &ObjectKey<'_>,
    older: OlderVersion,
) -> Result<(), Error> {
    let Version { order, null } = older.version();
    if null {
        changes.put(rows::older_null(target.bucket, target.key), &order)?;
    }
    changes.put(
        rows::older_version(target.bucket, target.key, order),
        &older,
    )
}

/// Removes a version's `v` row and, for the version `null`, its `n` row.
fn delete_older<R: Rows>(changes: &mut Changes<'_, R>, target: &ObjectKey<'_>, version: Version) {
    if version.null {
        changes.delete(rows::older_null(target.bucket, target.key));
    }
    changes.delete(rows::older_version(
        target.bucket,
        target.key,
        version.order,
    ));
}

fn remove_older<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &mut ObjectKey<'_>,
    older: OlderVersion,
    bypass: bool,
) -> Result<Result<(), MetadataError>, Error> {
    delete_older(changes, target, older.version());
    match older {
        OlderVersion::Object(head) => drop_version(changes, target, head, bypass),
        OlderVersion::Marker { .. } => Ok(Ok(())),
    }
}

/// Writes the changed head of a version back to the row in which it is stored.
pub(super) fn update_head<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    key: &str,
    head: ObjectHead,
) -> Result<(), Error> {
    let version = head.version;
    let current = super::objects::head(changes.rows, bucket, key)?;
    match current.is_some_and(|current| current.version == version) {
        true => changes.put(rows::object(bucket, key), &head),
        false => changes.put(
            rows::older_version(bucket, key, version.order),
            &OlderVersion::Object(head),
        ),
    }
}
