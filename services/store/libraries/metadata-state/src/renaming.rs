//! Renames an object in one step, without copying its data.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_RenameObject.html>

use super::Outcome;
use super::changes::Changes;
use super::notifications::emit;
use super::objects::{
    ObjectKey, content, drop_version, head, insert, not_found, remove_from_usage,
};
use super::rows::{self, ObjectHead};
use super::store::Rows;
use crate::Error;
use protocol::metadata::{BucketId, Conditions, EventKind, MetadataError, Reply, Versioning};

/// The parameters of a rename.
pub(super) struct Rename<'a> {
    pub(super) source: &'a str,
    pub(super) key: &'a str,
    pub(super) source_conditions: &'a Conditions,
    pub(super) conditions: &'a Conditions,
    pub(super) token: Option<&'a str>,
}

pub(super) fn rename<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    rename: &Rename<'_>,
) -> Result<Outcome, Error> {
    let Some(mut target) = ObjectKey::find(changes.rows, bucket, rename.key)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    if target.row.versioning != Versioning::Off {
        let why = "RenameObject requires a bucket that has never had versioning, because versions stay with their key. \
                   Copy the object and delete the source instead.";
        return Ok(Err(MetadataError::WrongBucketState(why.into())));
    }
    let old = head(changes.rows, bucket, rename.key)?;
    if let Some(outcome) = reply_if_repeated(rename, old.as_ref()) {
        return Ok(outcome);
    }
    let Some(source) = head(changes.rows, bucket, rename.source)? else {
        return not_found(changes.rows, bucket, MetadataError::NoSuchKey);
    };
    let is_allowed = conditions_hold(rename.source_conditions, Some(&source))
        && conditions_hold(rename.conditions, old.as_ref());
    if !is_allowed {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    let (etag, modified_ms, size) = (source.etag.clone(), source.modified_ms, source.size);
    let reply = |etag| Reply::Written {
        etag,
        modified_ms,
        size,
        version: None,
    };
    if rename.source == rename.key {
        return Ok(Ok(reply(etag)));
    }
    if let Some(old) = old
        && let Err(error) = drop_version(changes, &mut target, old, false)?
    {
        return Ok(Err(error));
    }
    let embedded = source.content.clone();
    let content = content(
        changes.rows,
        bucket,
        rename.source,
        source.version,
        embedded,
    )?;
    target.key = rename.source;
    remove_from_usage(changes, &mut target, &source);
    changes.delete(rows::object(bucket, rename.source));
    let moved = ObjectHead {
        renamed: rename
            .token
            .map(|token| (token.to_owned(), rename.source.to_owned())),
        content: Some(content),
        ..source
    };
    target.key = rename.key;
    insert(changes, &mut target, moved)?;
    changes.put(rows::bucket(bucket), &target.row)?;
    emit(changes, &target, EventKind::Copy, None, Some((size, &etag)))?;
    target.key = rename.source;
    emit(changes, &target, EventKind::Delete, None, None)?;
    Ok(Ok(reply(etag)))
}

/// Returns the reply to a retried rename, that is, one whose token matches the rename that gave the
/// current object its key. `None` if the rename is not a retry.
fn reply_if_repeated(rename: &Rename<'_>, current: Option<&ObjectHead>) -> Option<Outcome> {
    let current = current?;
    let (token, source) = current.renamed.as_ref()?;
    if rename.token != Some(token) {
        return None;
    }
    if source != rename.source {
        return Some(Err(MetadataError::TokenReused));
    }
    Some(Ok(Reply::Written {
        etag: current.etag.clone(),
        modified_ms: current.modified_ms,
        size: current.size,
        version: None,
    }))
}

/// Whether the conditions hold, evaluated as in RFC 9110 (13.2.2). A date is ignored if the
/// corresponding ETag condition is present.
fn conditions_hold(conditions: &Conditions, current: Option<&ObjectHead>) -> bool {
    let matches = |wanted: &str| current.is_some_and(|head| wanted == "*" || wanted == head.etag);
    // Clients know only whole seconds, from Last-Modified.
    let modified_s = current.map(|head| head.modified_ms / 1_000);
    let unchanged = match (&conditions.if_match, conditions.if_unmodified_since_s) {
        (Some(etag), _) => matches(etag),
        (None, Some(since)) => modified_s.is_none_or(|modified| modified <= since),
        (None, None) => true,
    };
    let changed = match (&conditions.if_none_match, conditions.if_modified_since_s) {
        (Some(etag), _) => !matches(etag),
        (None, Some(since)) => modified_s.is_some_and(|modified| modified > since),
        (None, None) => true,
    };
    unchanged && changed
}
