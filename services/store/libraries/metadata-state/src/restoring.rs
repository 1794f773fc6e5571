//! Reads and restores whole versions, with their ids and times, for backups. Also reverts a key to
//! a snapshot.

use super::Outcome;
use super::changes::{Changes, has_prefix};
use super::importing;
use super::listing::{ListFilter, PAGE_BYTES_MAX};
use super::notifications::Cause;
use super::objects::{self, Deletion, ObjectKey, content, head};
use super::quotas;
use super::rows::{self, ObjectHead, OlderVersion, Version};
use super::snapshots::SnapshotView;
use super::store::Rows;
use super::uploads;
use super::version_listing;
use super::versions;
use crate::Error;
use protocol::metadata::{
    AfterVersion, Attributes, BucketId, Content, EventKind, MetadataError, NewObject, Part,
    Precondition, Reply, StoredVersion, VersionEntry, VersionId, Versioning,
};
use std::collections::BTreeSet;

/// The maximum number of versions or parts on one page. The message may have room for fewer.
const PAGE_ENTRIES_MAX: u32 = 250;

/// A page of whole versions.
pub(super) fn versions<R: Rows>(
    rows: &R,
    bucket: BucketId,
    after: Option<&AfterVersion>,
) -> Result<Outcome, Error> {
    let all = ListFilter {
        prefix: "",
        delimiter: "",
    };
    let listed = match version_listing::versions(rows, bucket, &all, after, PAGE_ENTRIES_MAX)? {
        Ok(reply) => reply.split_storage_classes().0,
        Err(error) => return Ok(Err(error)),
    };
    let Reply::Versions { entries, next } = listed else {
        return Err(Error::Damaged("listing"));
    };
    let listed = entries.into_iter().filter_map(|entry| match entry {
        VersionEntry::Object { key, version, .. } | VersionEntry::Marker { key, version, .. } => {
            Some((key, version))
        }
        VersionEntry::Prefix(_) => None,
    });
    fill_page(rows, bucket, listed.collect(), next).map(Ok)
}

/// A page of the whole versions of these keys.
pub(super) fn versions_of_keys<R: Rows>(
    rows: &R,
    bucket: BucketId,
    keys: &[String],
    after: Option<&AfterVersion>,
) -> Result<Reply, Error> {
    let (mut listed, limit) = (Vec::new(), PAGE_ENTRIES_MAX as usize);
    for key in keys {
        let room = limit - listed.len();
        let found = version_listing::versions_of_key(rows, (bucket, key), after, room)?;
        listed.extend(found.into_iter().map(|version| (key.clone(), version)));
    }
    let last = listed.last().filter(|_| listed.len() == limit);
    let next = last.map(|(key, version)| AfterVersion::Version(key.clone(), *version));
    fill_page(rows, bucket, listed, next)
}

/// Reads as many of the listed versions as fit into a message. `next` is the position after all.
fn fill_page<R: Rows>(
    rows: &R,
    bucket: BucketId,
    listed: Vec<(String, VersionId)>,
    mut next: Option<AfterVersion>,
) -> Result<Reply, Error> {
    let mut versions: Vec<StoredVersion> = Vec::new();
    let mut room = PAGE_BYTES_MAX;
    for (key, version) in listed {
        let stored = stored_version(rows, bucket, key, version)?;
        let bytes = rows::encode(&stored)?.len();
        if bytes > room
            && let Some(last) = versions.last()
        {
            next = Some(AfterVersion::Version(last.key.clone(), last.id()));
            break;
        }
        room = room.saturating_sub(bytes);
        versions.push(stored);
    }
    Ok(Reply::StoredVersions { versions, next })
}

fn stored_version<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: String,
    version: VersionId,
) -> Result<StoredVersion, Error> {
    let current = head(rows, bucket, &key)?.filter(|head| head.version.id() == version);
    let found = match current {
        Some(current) => Some(OlderVersion::Object(current)),
        None => versions::older(rows, bucket, &key, version)?,
    };
    Ok(match found {
        None => return Err(Error::Damaged("listed version that is missing")),
        Some(OlderVersion::Marker {
            version,
            modified_ms,
        }) => StoredVersion {
            key,
            order: version.order,
            null: version.null,
            modified_ms,
            object: None,
        },
        Some(OlderVersion::Object(head)) => {
            let content = content(rows, bucket, &key, head.version, head.content)?;
            StoredVersion {
                key,
                order: head.version.order,
                null: head.version.null,
                modified_ms: head.modified_ms,
                object: Some(NewObject {
                    size: head.size,
                    etag: head.etag,
                    headers: head.headers,
                    checksum: head.checksum,
                    attributes: head.attributes,
                    encryption: head.encryption,
                    content,
                }),
            }
        }
    })
}

/// As many of these parts of an object as fit into a message, with their blocks.
pub(super) fn parts<R: Rows>(
    rows: &R,
    bucket: BucketId,
    upload: &str,
    numbers: &[u16],
) -> Result<Outcome, Error> {
    let mut parts: Vec<(u16, Part)> = Vec::new();
    let mut room = PAGE_BYTES_MAX;
    for number in numbers.iter().copied().take(PAGE_ENTRIES_MAX as usize) {
        let part = match uploads::get_part(rows, bucket, upload, number)? {
            Ok(Reply::Part(part)) => part,
            Ok(_) => return Err(Error::Damaged("part")),
            Err(error) => return Ok(Err(error)),
        };
        let bytes = rows::encode(&part)?.len() + 8;
        if bytes > room && !parts.is_empty() {
            break;
        }
        room = room.saturating_sub(bytes);
        parts.push((number, part));
    }
    Ok(Ok(Reply::StoredParts { parts }))
}

/// Adds a version from a backup.
pub(super) fn restore<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    restored: &StoredVersion,
) -> Result<Outcome, Error> {
    let key = restored.key.as_str();
    let Some(mut target) = ObjectKey::find(changes.rows, bucket, key)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let is_versioned = target.row.versioning != Versioning::Off;
    let version = match is_versioned {
        true => Version {
            order: restored.order,
            null: restored.null,
        },
        false => Version::UNVERSIONED,
    };
    let current = head(changes.rows, bucket, key)?;
    let current_version = current.as_ref().map(|head| head.version);
    let exists = !is_versioned && current.is_some()
        || current_version.is_some_and(|known| known.order == version.order)
        || changes.has(&rows::older_version(bucket, key, version.order))?
        || version.null
            && (current_version.is_some_and(|known| known.null)
                || changes.has(&rows::older_null(bucket, key))?);
    if exists {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    let newest_noncurrent_row = match is_versioned {
        true => versions::newest_noncurrent_row(changes.rows, bucket, key, None)?,
        false => None,
    };
    let newest = current_version.or(newest_noncurrent_row.map(|older| older.version()));
    let is_newest = newest.is_none_or(|newest| newest.order < version.order);
    let before = target.row.usage;
    let older = match &restored.object {
        None if !is_versioned => {
            let why = "a bucket without versions has no delete markers";
            return Ok(Err(MetadataError::Refused(why.into())));
        }
        None => Some(OlderVersion::Marker {
            version,
            modified_ms: restored.modified_ms,
        }),
        Some(object) => {
            if let Err(error) = reference_content(changes, &target, object)? {
                return Ok(Err(error));
            }
            let mut new = head_of(object, restored.modified_ms, version);
            objects::add_to_usage(changes, &mut target, &mut new)?;
            match is_newest {
                true => {
                    changes.put(rows::object(bucket, key), &new)?;
                    None
                }
                false => Some(OlderVersion::Object(new)),
            }
        }
    };
    if is_newest && let Some(current) = current {
        if older.is_some() {
            changes.delete(rows::object(bucket, key));
        }
        versions::put_older(changes, &target, OlderVersion::Object(current))?;
    }
    if let Some(older) = older {
        versions::put_older(changes, &target, older)?;
    }
    if let Err(error) = quotas::check(&before, &target.row.usage) {
        return Ok(Err(error));
    }
    target.row.last_version = target.row.last_version.max(version.order);
    changes.put(rows::bucket(bucket), &target.row)?;
    Ok(Ok(Reply::Done))
}

/// Builds the head of a version, keeping its original modification time.
pub(super) fn head_of(object: &NewObject, modified_ms: u64, version: Version) -> ObjectHead {
    ObjectHead {
        size: object.size,
        etag: object.etag.clone(),
        modified_ms,
        checksum: object.checksum.clone(),
        version,
        headers: object.headers.clone(),
        attributes: object.attributes.clone(),
        encryption: object.encryption.clone(),
        renamed: None,
        content: Some(object.content.clone()),
    }
}

/// Adds the references of a restored object's content. For multipart content, also completes the
/// upload that staged its parts.
pub(super) fn reference_content<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &ObjectKey<'_>,
    object: &NewObject,
) -> Result<Result<(), MetadataError>, Error> {
    let attributes = &object.attributes;
    let is_protected = attributes.retention.is_some() || attributes.legal_hold.is_some();
    if is_protected && target.row.lock.is_none() {
        return Ok(Err(MetadataError::NoObjectLock));
    }
    match &object.content {
        Content::Inline(_) | Content::Remote(_) => {}
        Content::Blocks(blocks) => changes.add_references(blocks),
        Content::Parts { upload, parts } => {
            let Some(row) = uploads::find(changes.rows, target.bucket, target.key, upload)? else {
                return Ok(Err(MetadataError::NoSuchUpload));
            };
            let stored = uploads::stored_parts(changes.rows, target.bucket, upload)?;
            let stored = stored.iter().map(|(number, (size, _))| (*number, *size));
            if !stored.eq(parts.iter().copied()) {
                return Ok(Err(MetadataError::InvalidPart { number: 0 }));
            }
            uploads::remove_upload_rows(changes, target.bucket, upload, &row);
        }
    }
    Ok(Ok(()))
}

/// Reverts a key to its object in a snapshot, or deletes the key if the snapshot has none.
pub(super) fn revert<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    snapshot: u64,
    key: &str,
) -> Result<Outcome, Error> {
    let Some(target) = ObjectKey::find(changes.rows, bucket, key)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let view = match SnapshotView::at(changes.rows, bucket, snapshot)? {
        Ok(view) => view,
        Err(error) => return Ok(Err(error)),
    };
    let (current, saved) = (head(changes.rows, bucket, key)?, head(&view, bucket, key)?);
    let Some(saved) = saved else {
        if current.is_none() {
            return Ok(Ok(Reply::Done));
        }
        let deletion = Deletion {
            version: None,
            precondition: &Precondition::None,
            bypass: false,
            cause: Cause::Request,
        };
        importing::record_key(changes, bucket, key, Some(VersionId::Null))?;
        return objects::delete(changes, bucket, key, &deletion);
    };
    if current
        .as_ref()
        .is_some_and(|current| looks_identical(current, &saved))
    {
        return Ok(Ok(Reply::Done));
    }
    let content = match content(&view, bucket, key, saved.version, saved.content.clone())? {
        content @ (Content::Inline(_) | Content::Remote(_)) => content,
        Content::Blocks(blocks) => {
            changes.add_references(&blocks);
            Content::Blocks(blocks)
        }
        Content::Parts { upload, parts } => {
            let copy = name_of_copy(&upload, snapshot, changes.at_ms);
            for (number, _) in &parts {
                let part = match uploads::get_part(&view, bucket, &upload, *number)? {
                    Ok(Reply::Part(part)) => part,
                    _ => return Err(Error::Damaged("part of a snapshot")),
                };
                uploads::write_part(changes, bucket, &copy, *number, part)?;
            }
            Content::Parts {
                upload: copy,
                parts,
            }
        }
    };
    let new = ObjectHead {
        modified_ms: changes.at_ms,
        version: Version::UNVERSIONED,
        // The bucket's default retention applies to the new version.
        attributes: Attributes {
            tags: saved.attributes.tags,
            ..Attributes::default()
        },
        renamed: None,
        content: Some(content),
        ..saved
    };
    importing::record_key(changes, bucket, key, None)?;
    objects::write(changes, target, current, new, EventKind::Copy)
}

/// Pairs each key with the time for the command that reverts it: `now_ms`, or slightly later.
///
/// The time is part of the upload id under which the command copies the parts of an object. Two
/// objects must not share this id, because deleting one would drop the parts of both. After a
/// rename, two keys can stem from the same upload. So each gets a time whose id is unused.
pub fn revert_times<R: Rows>(
    rows: &R,
    (bucket, snapshot): (BucketId, u64),
    keys: Vec<String>,
    now_ms: u64,
) -> Result<Vec<(String, u64)>, Error> {
    // If the snapshot no longer exists, the commands are refused.
    let view = SnapshotView::at(rows, bucket, snapshot)?.ok();
    let (mut times, mut taken) = (Vec::new(), BTreeSet::new());
    for key in keys {
        let mut at_ms = now_ms;
        if let Some(view) = &view
            && let Some(saved) = head(view, bucket, &key)?
            && let Content::Parts { upload, .. } =
                content(view, bucket, &key, saved.version, saved.content)?
        {
            loop {
                let copy = name_of_copy(&upload, snapshot, at_ms);
                if !has_prefix(rows, rows::parts(bucket, &copy))? && taken.insert(copy) {
                    break;
                }
                at_ms += 1;
            }
        }
        times.push((key, at_ms));
    }
    Ok(times)
}

/// Whether clients see the same object, except for its modification time.
fn looks_identical(one: &ObjectHead, other: &ObjectHead) -> bool {
    let is_same_content = match (&one.content, &other.content) {
        // Copied parts get a new upload id, so multipart content is not compared.
        (Some(Content::Parts { .. }) | None, Some(Content::Parts { .. }) | None) => true,
        (one, other) => one == other,
    };
    is_same_content
        && one.size == other.size
        && one.etag == other.etag
        && one.headers == other.headers
        && one.attributes.tags == other.attributes.tags
        && one.encryption == other.encryption
}

/// The upload id under which the parts of an object are copied. The ids that frontends choose
/// contain no dot.
fn name_of_copy(upload: &str, snapshot: u64, at_ms: u64) -> String {
    let original = upload.split('.').next().unwrap_or_default();
    format!("{original}.{snapshot:x}.{at_ms:x}")
}
