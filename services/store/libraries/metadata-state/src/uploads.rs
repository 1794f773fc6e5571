//! Multipart uploads. Parts arrive in any order, and one command creates an object from them.

use super::Outcome;
use super::changes::{self, Changes, has_prefix, scan_prefix};
use super::objects::{self, ObjectKey, all_referenced, check_precondition, not_found};
use super::registry::open_bucket_row;
use super::rows::{self, HEAD_BLOCKS_MAX, ObjectHead, PartHead, UploadRow, Version};
use super::store::Rows;
use crate::Error;
use md5::{Digest, Md5};
use protocol::block::BlockRef;
use protocol::metadata::{
    BucketId, Checksum, Content, EventKind, MetadataError, PART_BYTES_MIN, Part, Precondition,
    Reply, Upload,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The parameters of a completion.
pub(super) struct Completion<'a> {
    /// The part numbers, in ascending order.
    pub(super) parts: &'a [u16],
    pub(super) etag: &'a str,
    pub(super) checksum: &'a Option<Checksum>,
    pub(super) precondition: &'a Precondition,
}

/// Finds the in-progress upload with this id, if it belongs to this object key.
pub(super) fn find<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
    upload: &str,
) -> Result<Option<UploadRow>, Error> {
    let row: Option<UploadRow> = changes::get(rows, &rows::upload(bucket, upload), "upload")?;
    Ok(row.filter(|row| row.key == key))
}

pub(super) fn to_upload(row: UploadRow, upload: &str) -> Upload {
    Upload {
        upload: upload.into(),
        key: row.key,
        headers: row.headers,
        checksum: row.checksum,
        attributes: row.attributes,
        encryption: row.encryption,
        initiated_ms: row.initiated_ms,
    }
}

pub(super) fn get<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
    upload: &str,
) -> Result<Outcome, Error> {
    match find(rows, bucket, key, upload)? {
        Some(row) => Ok(Ok(Reply::Upload(to_upload(row, upload)))),
        None => not_found(rows, bucket, MetadataError::NoSuchUpload),
    }
}

pub(super) fn get_part<R: Rows>(
    rows: &R,
    bucket: BucketId,
    upload: &str,
    number: u16,
) -> Result<Outcome, Error> {
    let key = rows::part(bucket, upload, number);
    let Some(head) = changes::get::<_, PartHead>(rows, &key, "part")? else {
        return not_found(rows, bucket, MetadataError::InvalidPart { number });
    };
    let blocks = part_blocks(rows, bucket, upload, number, head.blocks)?;
    Ok(Ok(Reply::Part(Part {
        size: head.size,
        etag: head.etag,
        checksum: head.checksum,
        modified_ms: head.modified_ms,
        salt: head.salt,
        blocks,
    })))
}

/// The blocks of a part. `embedded` are the blocks from its head, if the head contains them.
pub(super) fn part_blocks<R: Rows>(
    rows: &R,
    bucket: BucketId,
    upload: &str,
    number: u16,
    embedded: Option<Vec<BlockRef>>,
) -> Result<Vec<BlockRef>, Error> {
    match embedded {
        Some(blocks) => Ok(blocks),
        None => changes::get(
            rows,
            &rows::part_blocks(bucket, upload, number),
            "blocks of a part",
        )?
        .ok_or(Error::Damaged("missing blocks of a part")),
    }
}

pub(super) fn create<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    upload: &Upload,
) -> Result<Outcome, Error> {
    let Some(row) = open_bucket_row(changes.rows, bucket)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let attributes = &upload.attributes;
    if row.lock.is_none() && (attributes.retention.is_some() || attributes.legal_hold.is_some()) {
        return Ok(Err(MetadataError::NoObjectLock));
    }
    // Part keys contain the upload id and outlive a completed or aborted upload, so the id is taken
    // while they exist.
    let name = &upload.upload;
    let is_in_use = changes.has(&rows::upload(bucket, name))?
        || changes.has(&rows::dead_upload(bucket, name))?
        || has_prefix(changes.rows, rows::parts(bucket, name))?;
    if is_in_use {
        return Ok(Err(MetadataError::Refused(
            "an upload with this id already exists".into(),
        )));
    }
    let row = UploadRow {
        key: upload.key.clone(),
        headers: upload.headers.clone(),
        checksum: upload.checksum.clone(),
        attributes: upload.attributes.clone(),
        encryption: upload.encryption.clone(),
        initiated_ms: changes.at_ms,
    };
    changes.put(rows::upload(bucket, name), &row)?;
    changes.put_empty(rows::listed_upload(
        bucket,
        &row.key,
        row.initiated_ms,
        name,
    ));
    Ok(Ok(Reply::Done))
}

pub(super) fn put_part<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    (key, upload): (&str, &str),
    number: u16,
    part: &Part,
    copied: bool,
) -> Result<Outcome, Error> {
    let Some(row) = find(changes.rows, bucket, key, upload)? else {
        return not_found(changes.rows, bucket, MetadataError::NoSuchUpload);
    };
    if row.encryption.is_some() != part.salt.is_some() {
        let why = "a part must be encrypted if and only if its upload is";
        return Ok(Err(MetadataError::Refused(why.into())));
    }
    if copied && !all_referenced(changes.rows, &part.blocks)? {
        return Ok(Err(MetadataError::SourceChanged));
    }
    remove_part(changes, bucket, upload, number)?;
    let part = Part {
        modified_ms: changes.at_ms,
        ..part.clone()
    };
    write_part(changes, bucket, upload, number, part)?;
    Ok(Ok(Reply::Done))
}

/// Writes the rows of a part, and adds references to its blocks.
pub(super) fn write_part<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    upload: &str,
    number: u16,
    part: Part,
) -> Result<(), Error> {
    changes.add_references(&part.blocks);
    let embedded = part.blocks.len() <= HEAD_BLOCKS_MAX;
    if !embedded {
        changes.put(rows::part_blocks(bucket, upload, number), &part.blocks)?;
    }
    let head = PartHead {
        size: part.size,
        etag: part.etag,
        checksum: part.checksum,
        modified_ms: part.modified_ms,
        salt: part.salt,
        blocks: embedded.then_some(part.blocks),
    };
    changes.put(rows::part(bucket, upload, number), &head)
}

/// Removes a part if it exists, and returns the number of blocks that it referenced.
pub(super) fn remove_part<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    upload: &str,
    number: u16,
) -> Result<usize, Error> {
    let key = rows::part(bucket, upload, number);
    let Some(old) = changes.get::<PartHead>(&key, "part")? else {
        return Ok(0);
    };
    if old.blocks.is_none() {
        changes.delete(rows::part_blocks(bucket, upload, number));
    }
    let blocks = part_blocks(changes.rows, bucket, upload, number, old.blocks)?;
    changes.remove_references(&blocks);
    changes.delete(key);
    Ok(blocks.len())
}

pub(super) fn complete<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    (key, upload): (&str, &str),
    completion: &Completion<'_>,
) -> Result<Outcome, Error> {
    let Some(target) = ObjectKey::find(changes.rows, bucket, key)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let old = objects::head(changes.rows, bucket, key)?;
    let Some(row) = find(changes.rows, bucket, key, upload)? else {
        return reply_if_repeated(changes.rows, &target, upload, old, completion.etag);
    };
    if let Err(error) = check_precondition(completion.precondition, old.as_ref()) {
        return Ok(Err(error));
    }
    let stored = stored_parts(changes.rows, bucket, upload)?;
    let (parts, etag) = match assemble(&stored, completion.parts) {
        Ok(assembled) => assembled,
        Err(error) => return Ok(Err(error)),
    };
    if etag != completion.etag {
        return Ok(Err(MetadataError::InvalidPart { number: 0 }));
    }
    if stored.len() > parts.len() {
        changes.drop_parts(bucket, upload, completion.parts)?;
    }
    remove_upload_rows(changes, bucket, upload, &row);
    let new = ObjectHead {
        size: parts
            .iter()
            .fold(0, |size, (_, bytes)| size.saturating_add(*bytes)),
        etag,
        modified_ms: changes.at_ms,
        checksum: completion.checksum.clone(),
        version: Version::UNVERSIONED,
        headers: row.headers,
        attributes: row.attributes,
        encryption: row.encryption,
        renamed: None,
        content: Some(Content::Parts {
            upload: upload.into(),
            parts,
        }),
    };
    let event_kind = EventKind::CompleteMultipartUpload;
    objects::write(changes, target, old, new, event_kind)
}

/// Removes the rows of an upload in progress. Its parts stay.
pub(super) fn remove_upload_rows<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    upload: &str,
    row: &UploadRow,
) {
    changes.delete(rows::upload(bucket, upload));
    changes.delete(rows::listed_upload(
        bucket,
        &row.key,
        row.initiated_ms,
        upload,
    ));
}

/// The reply to the completion of an upload that is not in progress. If the upload created the
/// current object, the call is a retry and succeeds.
fn reply_if_repeated<R: Rows>(
    rows: &R,
    target: &ObjectKey<'_>,
    upload: &str,
    object: Option<ObjectHead>,
    etag: &str,
) -> Result<Outcome, Error> {
    let Some(object) = object.filter(|object| object.etag == etag) else {
        return Ok(Err(MetadataError::NoSuchUpload));
    };
    let (bucket, key, version) = (target.bucket, target.key, object.version);
    let content = objects::content(rows, bucket, key, version, object.content)?;
    match content {
        Content::Parts { upload: source, .. } if source == upload => Ok(Ok(Reply::Written {
            etag: object.etag,
            modified_ms: object.modified_ms,
            size: object.size,
            version: target.visible_version_id(version),
        })),
        _ => Ok(Err(MetadataError::NoSuchUpload)),
    }
}

/// The size and the ETag of each stored part of an upload.
pub(super) fn stored_parts<R: Rows>(
    rows: &R,
    bucket: BucketId,
    upload: &str,
) -> Result<BTreeMap<u16, (u64, String)>, Error> {
    let mut stored = BTreeMap::new();
    let from = rows::parts(bucket, upload);
    scan_prefix(rows, &from, |key, value| {
        let head: PartHead = rows::decode(value, "part")?;
        stored.insert(rows::part_number(key)?, (head.size, head.etag));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(stored)
}

/// The number and the size of each listed part, and the ETag of the object: the MD5 of the parts'
/// MD5s, and the number of parts (S3 API, multipart upload overview).
fn assemble(
    stored: &BTreeMap<u16, (u64, String)>,
    listed: &[u16],
) -> Result<(Vec<(u16, u64)>, String), MetadataError> {
    let mut parts = Vec::with_capacity(listed.len());
    let mut digest = Md5::new();
    for number in listed.iter().copied() {
        let invalid = MetadataError::InvalidPart { number };
        let Some((size, etag)) = stored.get(&number) else {
            return Err(invalid);
        };
        if listed.last() != Some(&number) && *size < PART_BYTES_MIN {
            return Err(MetadataError::EntityTooSmall { number });
        }
        digest.update(hex::decode(etag).map_err(|_| invalid)?);
        parts.push((number, *size));
    }
    let etag = format!("{}-{}", hex::encode(digest.finalize()), parts.len());
    Ok((parts, etag))
}

pub(super) fn abort<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    key: &str,
    upload: &str,
) -> Result<Outcome, Error> {
    let Some(row) = find(changes.rows, bucket, key, upload)? else {
        return not_found(changes.rows, bucket, MetadataError::NoSuchUpload);
    };
    remove_upload_rows(changes, bucket, upload, &row);
    if has_prefix(changes.rows, rows::parts(bucket, upload))? {
        changes.drop_parts(bucket, upload, &[])?;
    }
    Ok(Ok(Reply::Done))
}
