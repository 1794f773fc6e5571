//! Bucket settings and access key policies, stored as documents in the registry. Metadata
//! interprets only the lifecycle, for its own worker, and the version of a site's deploys.

use super::Outcome;
use super::changes::{Changes, scan_prefix};
use super::registry::{find_bucket, find_key, finish_change};
use super::rows;
use super::store::Rows;
use crate::Error;
use protocol::bucket_settings::{AccessDocuments, Lifecycle, SettingKind, SettingKinds};
use protocol::metadata::{Bucket, BucketId, MetadataError, Reply};
use std::ops::ControlFlow;

/// All documents that determine access, in addition to the rights.
pub(super) fn access_documents<R: Rows>(
    rows: &R,
    access_key: Option<&str>,
    bucket: Option<&Bucket>,
) -> Result<AccessDocuments, Error> {
    let mut documents = AccessDocuments::default();
    if let Some(access_key) = access_key {
        documents.key_policy = text(rows, &rows::key_policy(access_key))?;
    }
    let Some(bucket) = bucket else {
        return Ok(documents);
    };
    let from = rows::settings(bucket.id);
    scan_prefix(rows, &from, |key, value| {
        let kind = rows::setting_of(key)?;
        documents.kinds.insert(kind);
        match kind {
            SettingKind::Policy => documents.bucket_policy = Some(text_of(value)?),
            SettingKind::PublicAccessBlock => {
                documents.public_access_block = Some(text_of(value)?);
            }
            _ => {}
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(documents)
}

/// The bucket with this name or alias, and the kinds of its settings.
pub(super) fn bucket_with_kinds<R: Rows>(
    rows: &R,
    name: &str,
) -> Result<Option<(Bucket, SettingKinds)>, Error> {
    let bucket = find_bucket(rows, name)?;
    let kinds = access_documents(rows, None, bucket.as_ref())?.kinds;
    Ok(bucket.map(|bucket| (bucket, kinds)))
}

pub(super) fn set_key_policy<R: Rows>(
    changes: &mut Changes<'_, R>,
    access_key: &str,
    policy: Option<&str>,
) -> Result<Outcome, Error> {
    match find_key(changes.rows, access_key)? {
        None => return Ok(Err(MetadataError::NoSuchAccessKey)),
        Some(key) if key.root && policy.is_some() => {
            let why = "a root key has all rights and cannot have a policy";
            return Ok(Err(MetadataError::Refused(why.into())));
        }
        Some(_) => {}
    }
    let row = rows::key_policy(access_key);
    match policy {
        Some(policy) => changes.put_bytes(row, policy.as_bytes()),
        None => changes.delete(row),
    }
    finish_change(changes)
}

pub(super) fn get_key_policy<R: Rows>(rows: &R, access_key: &str) -> Result<Outcome, Error> {
    if find_key(rows, access_key)?.is_none() {
        return Ok(Err(MetadataError::NoSuchAccessKey));
    }
    let policy = rows.get(&rows::key_policy(access_key))?;
    Ok(Ok(Reply::Setting(
        policy.map(|policy| policy.as_ref().to_vec()),
    )))
}

/// Whether `new` is the version after `old`, or is identical to `old` (a retry).
fn may_replace(old: &[u8], new: &[u8]) -> bool {
    let version = |document: &[u8]| document.first_chunk().copied().map(u64::from_be_bytes);
    old == new || version(old).and_then(|old| old.checked_add(1)) == version(new)
}

pub(super) fn set<R: Rows>(
    changes: &mut Changes<'_, R>,
    (name, bucket): (&str, BucketId),
    kind: SettingKind,
    document: Option<&[u8]>,
) -> Result<Outcome, Error> {
    if find_bucket(changes.rows, name)?.is_none_or(|found| found.id != bucket) {
        return Ok(Err(MetadataError::NoSuchBucket));
    }
    let row = rows::setting(bucket, kind);
    if let (SettingKind::Site, Some(new)) = (kind, document)
        && let Some(old) = changes.rows.get(&row)?
        && !may_replace(old.as_ref(), new)
    {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    match document {
        Some(document) => changes.put_bytes(row, document),
        // Nothing changes, so cached copies of the registry remain valid.
        None if !changes.has(&row)? => return Ok(Ok(Reply::Done)),
        None => changes.delete(row),
    }
    finish_change(changes)
}

pub(super) fn get<R: Rows>(
    rows: &R,
    bucket: BucketId,
    kind: SettingKind,
) -> Result<Outcome, Error> {
    let document = rows.get(&rows::setting(bucket, kind))?;
    Ok(Ok(Reply::Setting(
        document.map(|document| document.as_ref().to_vec()),
    )))
}

/// Removes the settings of a bucket that is being deleted.
pub(super) fn remove_all<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
) -> Result<(), Error> {
    let from = rows::settings(bucket);
    let mut settings = Vec::new();
    scan_prefix(changes.rows, &from, |key, _| {
        settings.push(key.to_vec());
        Ok(ControlFlow::Continue(()))
    })?;
    for row in settings {
        changes.delete(row);
    }
    Ok(())
}

/// The buckets with a lifecycle, in order. Decodes no row.
pub fn buckets_with_lifecycle<R: Rows>(rows: &R) -> Result<Vec<BucketId>, Error> {
    let mut found = Vec::new();
    scan_prefix(rows, &rows::all_settings(), |key, _| {
        if rows::setting_of(key)? == SettingKind::Lifecycle {
            found.push(rows::bucket_of(key)?);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// The lifecycle of a bucket, if it has one.
pub fn lifecycle_of<R: Rows>(rows: &R, bucket: BucketId) -> Result<Option<Lifecycle>, Error> {
    let document = rows.get(&rows::setting(bucket, SettingKind::Lifecycle))?;
    document
        .map(|document| Lifecycle::from_bytes(document.as_ref()).ok_or(Error::Damaged("lifecycle")))
        .transpose()
}

fn text<R: Rows>(rows: &R, row: &[u8]) -> Result<Option<String>, Error> {
    rows.get(row)?
        .map(|value| text_of(value.as_ref()))
        .transpose()
}

fn text_of(value: &[u8]) -> Result<String, Error> {
    String::from_utf8(value.to_vec()).map_err(|_| Error::Damaged("policy"))
}
