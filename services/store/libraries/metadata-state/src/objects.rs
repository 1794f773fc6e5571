//! Writes, reads and deletes objects. Each change also updates the usage of the bucket and the
//! reference counts of the blocks.

use super::Outcome;
use super::changes::{self, Changes, references};
use super::locks;
use super::notifications::{self, Cause};
use super::quotas;
use super::registry::{is_open, open_bucket_row};
use super::rows::{self, BucketRow, HEAD_CONTENT_BYTES_MAX, ObjectHead, Version};
use super::store::Rows;
use super::versions::{self, Removed};
use crate::Error;
use protocol::block::BlockRef;
use protocol::metadata::{
    BucketId, Content, EventKind, INLINE_BYTES_MAX, MetadataError, NewObject, Object, Precondition,
    Reply, VersionId, Versioning,
};
use protocol::volumes::OWNER_KEY;

/// The key of an object, with the row of its open bucket. Each change writes this row back.
pub(super) struct ObjectKey<'k> {
    pub(super) bucket: BucketId,
    pub(super) key: &'k str,
    pub(super) row: BucketRow,
}

impl<'k> ObjectKey<'k> {
    /// `None` if the bucket does not exist or is being deleted.
    pub(super) fn find<R: Rows>(
        rows: &R,
        bucket: BucketId,
        key: &'k str,
    ) -> Result<Option<Self>, Error> {
        let row = open_bucket_row(rows, bucket)?;
        Ok(row.map(|row| Self { bucket, key, row }))
    }

    /// The id of a version in replies; `None` in a bucket without versions.
    pub(super) fn visible_version_id(&self, version: Version) -> Option<VersionId> {
        match self.row.versioning {
            Versioning::Off => None,
            Versioning::Enabled | Versioning::Suspended => Some(version.id()),
        }
    }
}

/// The current version, unless it is a delete marker.
pub(super) fn head<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
) -> Result<Option<ObjectHead>, Error> {
    changes::get(rows, &rows::object(bucket, key), "object")
}

/// The content of a version. `embedded` is the content from its head, if the head contains it.
pub(super) fn content<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
    version: Version,
    embedded: Option<Content>,
) -> Result<Content, Error> {
    match embedded {
        Some(content) => Ok(content),
        None => changes::get(rows, &rows::content(bucket, key, version), "content")?
            .ok_or(Error::Damaged("missing content")),
    }
}

pub(super) fn get<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
    version: Option<VersionId>,
    with_content: bool,
) -> Result<Outcome, Error> {
    let head = match versions::find(rows, bucket, key, version)? {
        Ok(head) => head,
        Err(error) => return Ok(Err(error)),
    };
    let content = match with_content {
        true => content(rows, bucket, key, head.version, head.content)?,
        false => Content::Inline(Vec::new()),
    };
    Ok(Ok(Reply::Object(Object {
        size: head.size,
        etag: head.etag,
        headers: head.headers,
        checksum: head.checksum,
        modified_ms: head.modified_ms,
        version: head.version.id(),
        attributes: head.attributes,
        encryption: head.encryption,
        content,
    })))
}

/// Returns `error`, or `NoSuchBucket` if the bucket does not exist.
pub(super) fn not_found<R: Rows>(
    rows: &R,
    bucket: BucketId,
    error: MetadataError,
) -> Result<Outcome, Error> {
    Ok(Err(if is_open(rows, bucket)? {
        error
    } else {
        MetadataError::NoSuchBucket
    }))
}

pub(super) fn put<R: Rows>(
    changes: &mut Changes<'_, R>,
    (bucket, key): (BucketId, &str),
    object: &NewObject,
    precondition: &Precondition,
    copied: bool,
    event: EventKind,
) -> Result<Outcome, Error> {
    let Some(target) = ObjectKey::find(changes.rows, bucket, key)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let old = head(changes.rows, bucket, key)?;
    if let Err(error) = check_write(changes.rows, bucket, precondition, old.as_ref())? {
        return Ok(Err(error));
    }
    if let Content::Blocks(blocks) = &object.content {
        if copied && !all_referenced(changes.rows, blocks)? {
            return Ok(Err(MetadataError::SourceChanged));
        }
        changes.add_references(blocks);
    }
    let new = ObjectHead {
        size: object.size,
        etag: object.etag.clone(),
        modified_ms: changes.at_ms,
        checksum: object.checksum.clone(),
        version: Version::UNVERSIONED,
        headers: object.headers.clone(),
        attributes: object.attributes.clone(),
        encryption: object.encryption.clone(),
        renamed: None,
        content: Some(object.content.clone()),
    };
    write(changes, target, old, new, event)
}

/// The parameters of a deletion.
pub(super) struct Deletion<'a> {
    /// The version to remove. `None` deletes the key as the bucket's versioning requires.
    pub(super) version: Option<VersionId>,
    pub(super) precondition: &'a Precondition,
    pub(super) bypass: bool,
    pub(super) cause: Cause,
}

pub(super) fn delete<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    key: &str,
    deletion: &Deletion<'_>,
) -> Result<Outcome, Error> {
    let Some(mut target) = ObjectKey::find(changes.rows, bucket, key)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let current = head(changes.rows, bucket, key)?;
    if let Err(error) = check_write(
        changes.rows,
        bucket,
        deletion.precondition,
        current.as_ref(),
    )? {
        return Ok(Err(error));
    }
    let bypass = deletion.bypass;
    // Yields the reply's version and delete-marker flag, and the event kind.
    let deleted = match (deletion.version, target.row.versioning) {
        (Some(version), _) => {
            let removed = versions::remove(changes, &mut target, current, version, bypass)?;
            removed.map(|removed| {
                let event_kind =
                    (removed != Removed::Nothing).then(|| deletion.cause.removal_event());
                (Some(version), removed == Removed::Marker, event_kind)
            })
        }
        (None, Versioning::Off) => match current {
            None => Ok((None, false, None)),
            Some(current) => {
                changes.delete(rows::object(bucket, key));
                drop_version(changes, &mut target, current, bypass)?
                    .map(|()| (None, false, Some(deletion.cause.removal_event())))
            }
        },
        (None, _) => versions::mark_deleted(changes, &mut target, current)?
            .map(|marker| (Some(marker), true, Some(deletion.cause.marker_event()))),
    };
    let (version, marker, event_kind) = match deleted {
        Ok(deleted) => deleted,
        Err(error) => return Ok(Err(error)),
    };
    if let Some(kind) = event_kind {
        let version_id = version.filter(|_| target.row.versioning != Versioning::Off);
        notifications::emit(changes, &target, kind, version_id, None)?;
        changes.put(rows::bucket(bucket), &target.row)?;
    }
    Ok(Ok(Reply::Deleted { version, marker }))
}

/// Makes `new` the current version, either in place of the current version `old` or on top of it.
/// `new` contains its content, and the caller has already counted the references of this content.
pub(super) fn write<R: Rows>(
    changes: &mut Changes<'_, R>,
    mut target: ObjectKey<'_>,
    old: Option<ObjectHead>,
    mut new: ObjectHead,
    event: EventKind,
) -> Result<Outcome, Error> {
    if let Err(error) =
        locks::apply_bucket_lock(&mut new.attributes, target.row.lock, changes.at_ms)
    {
        return Ok(Err(error));
    }
    let before = target.row.usage;
    new.version = match versions::allocate_version(changes, &mut target, old)? {
        Ok(version) => version,
        Err(error) => return Ok(Err(error)),
    };
    let (etag, modified_ms, size) = (new.etag.clone(), new.modified_ms, new.size);
    let version = target.visible_version_id(new.version);
    insert(changes, &mut target, new)?;
    if let Err(error) = quotas::check(&before, &target.row.usage) {
        return Ok(Err(error));
    }
    changes.put(rows::bucket(target.bucket), &target.row)?;
    notifications::emit(changes, &target, event, version, Some((size, &etag)))?;
    Ok(Ok(Reply::Written {
        etag,
        modified_ms,
        size,
        version,
    }))
}

/// Writes the rows of a new current version. `new` contains its content.
pub(super) fn insert<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &mut ObjectKey<'_>,
    mut new: ObjectHead,
) -> Result<(), Error> {
    add_to_usage(changes, target, &mut new)?;
    changes.put(rows::object(target.bucket, target.key), &new)
}

/// Adds a new version to the usage, and writes long content to its own row. The caller writes the
/// head row.
pub(super) fn add_to_usage<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &mut ObjectKey<'_>,
    new: &mut ObjectHead,
) -> Result<(), Error> {
    if let Some(content) = new.content.take_if(|content| is_long(content)) {
        changes.put(
            rows::content(target.bucket, target.key, new.version),
            &content,
        )?;
    }
    let usage = &mut target.row.usage;
    usage.objects = usage.objects.saturating_add(1);
    usage.bytes = usage.bytes.saturating_add(new.size);
    Ok(())
}

/// Removes a version with everything that belongs to it, except its head row. Every removal of a
/// version uses this function, so object lock is enforced here.
pub(super) fn drop_version<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &mut ObjectKey<'_>,
    old: ObjectHead,
    bypass: bool,
) -> Result<Result<(), MetadataError>, Error> {
    if locks::is_protected(&old.attributes, changes.at_ms, bypass) {
        return Ok(Err(MetadataError::Locked));
    }
    remove_from_usage(changes, target, &old);
    if old.content.is_none() && is_small(old.size) {
        // A small object's `c` row references no blocks, so skip the disk read.
        return Ok(Ok(()));
    }
    let (bucket, key) = (target.bucket, target.key);
    let content = content(changes.rows, bucket, key, old.version, old.content)?;
    release_content(changes, bucket, content)?;
    Ok(Ok(()))
}

/// Removes the content row of a version, if it has one, and subtracts the version from the bucket's
/// usage. The caller handles the references of the content.
pub(super) fn remove_from_usage<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &mut ObjectKey<'_>,
    old: &ObjectHead,
) {
    if old.content.is_none() {
        changes.delete(rows::content(target.bucket, target.key, old.version));
    }
    let usage = &mut target.row.usage;
    usage.objects = usage.objects.saturating_sub(1);
    usage.bytes = usage.bytes.saturating_sub(old.size);
}

/// Removes the references of an object's content.
fn release_content<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    content: Content,
) -> Result<(), Error> {
    match content {
        Content::Inline(_) | Content::Remote(_) => Ok(()),
        Content::Blocks(blocks) => {
            changes.remove_references(&blocks);
            Ok(())
        }
        Content::Parts { upload, .. } => changes.drop_parts(bucket, &upload, &[]),
    }
}

/// Checks the precondition of a put or a deletion, including the volume ownership precondition.
fn check_write<R: Rows>(
    rows: &R,
    bucket: BucketId,
    precondition: &Precondition,
    current: Option<&ObjectHead>,
) -> Result<Result<(), MetadataError>, Error> {
    let Precondition::Owner(etag) = precondition else {
        return Ok(check_precondition(precondition, current));
    };
    let owner = head(rows, bucket, OWNER_KEY)?.filter(|owner| owner.etag == *etag);
    Ok(owner.map(drop).ok_or(MetadataError::PreconditionFailed))
}

/// Checks a precondition against the current object, at the moment of the write.
pub(super) fn check_precondition(
    precondition: &Precondition,
    current: Option<&ObjectHead>,
) -> Result<(), MetadataError> {
    match (precondition, current) {
        (Precondition::None, _)
        | (Precondition::Absent, None)
        | (Precondition::Present, Some(_)) => Ok(()),
        (Precondition::Etag(etag), Some(head)) if *etag == head.etag => Ok(()),
        (Precondition::Etag(_), None) => Err(MetadataError::NoSuchKey),
        _ => Err(MetadataError::PreconditionFailed),
    }
}

/// Whether each of `blocks` already has a reference.
pub(super) fn all_referenced<R: Rows>(rows: &R, blocks: &[BlockRef]) -> Result<bool, Error> {
    for block in blocks {
        if references(rows, block)? == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether an object is so small that its `c` row, if it has one, can only hold inline content.
pub(super) fn is_small(size: u64) -> bool {
    size <= INLINE_BYTES_MAX as u64
}

/// Whether content is too long for the head. Listings read the heads, so heads must be short.
pub(super) fn is_long(content: &Content) -> bool {
    let bytes = match content {
        Content::Inline(bytes) => bytes.len(),
        Content::Remote(key) => key.len(),
        Content::Blocks(blocks) => blocks.len() * 48,
        Content::Parts { parts, .. } => parts.len() * 8,
    };
    bytes > HEAD_CONTENT_BYTES_MAX
}
