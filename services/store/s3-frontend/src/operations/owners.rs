//! The owners that responses show. The ID of an owner is an access key; key names are not exposed.

use futures_util::{StreamExt, TryStreamExt, stream};
use object_http::access_lists;
use object_http::admission::Admission;
use protocol::metadata::VersionId;
use s3_wire::error::S3Error;
use s3_wire::xml::Owner;

/// The number of objects that a listing looks up at a time.
const LOOKUPS_MAX: usize = 32;
/// The longest access key that fits into an upload ID, in bytes. Metadata allows upload IDs of up
/// to 128 bytes.
const INITIATOR_BYTES_MAX: usize = 47;

/// The owner with this ID.
pub(super) fn owner(id: &str) -> Owner<'_> {
    Owner {
        id,
        display_name: id,
    }
}

/// Converts an ID in a stored ACL for display. A bucket created on the command line has an empty
/// owner ID.
pub(super) fn shown_id<'a>(admission: &'a Admission, stored: &'a str) -> &'a str {
    match stored {
        "" => admission.owner_id(),
        id => id,
    }
}

/// The owners of listed objects; empty if the bucket's owner owns all objects. Listing entries do
/// not include the ACL, so each object is looked up.
///
/// # Errors
/// A call to metadata failed.
pub(super) async fn of_objects(
    admission: &Admission,
    objects: impl Iterator<Item = (&str, Option<VersionId>)>,
) -> Result<Vec<String>, S3Error> {
    if admission.access_lists().await?.is_none() {
        return Ok(Vec::new());
    }
    let bucket = admission.bucket()?;
    let lookups = objects.map(async |(key, version)| {
        // There is no ACL for a delete marker, or for an object that was deleted in the meantime.
        let list = access_lists::find(admission.worker(), bucket, Some(key), version).await?;
        let stored = list.as_ref().map_or(&bucket.owner, |list| &list.owner);
        Ok(shown_id(admission, stored).to_owned())
    });
    stream::iter(lookups)
        .buffered(LOOKUPS_MAX)
        .try_collect()
        .await
}

/// The ID for a new multipart upload. It is random; otherwise anyone with write access could tamper
/// with other users' uploads. Unless the caller owns the bucket, the ID ends with the caller's
/// access key in hexadecimal. This records the initiator without changing the row format of earlier
/// releases.
///
/// # Errors
/// The errors of [`Admission::bucket`].
pub(super) fn new_upload_id(admission: &Admission) -> Result<String, S3Error> {
    let id = hex::encode(runtime::random::<16>());
    let caller = admission.caller_id();
    let is_recorded =
        (1..=INITIATOR_BYTES_MAX).contains(&caller.len()) && caller != admission.bucket()?.owner;
    Ok(match is_recorded {
        true => format!("{id}-{}", hex::encode(caller)),
        false => id,
    })
}

/// The IDs that the listings of a multipart upload show.
pub(super) struct UploadOwners {
    /// The access key that created the upload.
    pub(super) initiator: String,
    /// The owner of the future object.
    pub(super) owner: String,
}

impl UploadOwners {
    /// `has_acls`: objects in this bucket belong to their writers.
    pub(super) fn of(admission: &Admission, upload_id: &str, has_acls: bool) -> Self {
        let recorded = upload_id
            .split_once('-')
            .and_then(|(_, key)| String::from_utf8(hex::decode(key).ok()?).ok());
        let initiator = recorded.unwrap_or_else(|| admission.owner_id().to_owned());
        let owner = if has_acls {
            &initiator
        } else {
            admission.owner_id()
        }
        .to_owned();
        Self { initiator, owner }
    }
}
