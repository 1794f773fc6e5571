//! Finds an object, and turns metadata's refusals into S3 errors.

use crate::admission::Admission;
use crate::metadata::Failure;
use crate::version_id;
use protocol::metadata::request::{GetObject, HeadObject};
use protocol::metadata::{Bucket, MetadataError, Object, VersionId};
use s3_wire::dates::http_date;
use s3_wire::error::{ErrorCode, S3Error};

/// Finds the object with this key; `version` is `None` for the current one.
///
/// # Errors
/// The errors of [`object_error`].
pub async fn find_object(
    admission: &Admission,
    bucket: &Bucket,
    key: &str,
    version: Option<VersionId>,
) -> Result<Object, S3Error> {
    let operation = GetObject {
        bucket: bucket.id,
        key: key.to_owned(),
        version,
    };
    let found = admission.read(operation).await;
    found.map_err(|failure| object_error(failure, key, version))
}

/// Like [`find_object`], for a caller that ignores [`Object::content`].
///
/// # Errors
/// The errors of [`object_error`].
pub async fn find_head(
    admission: &Admission,
    bucket: &Bucket,
    key: &str,
    version: Option<VersionId>,
) -> Result<Object, S3Error> {
    let operation = HeadObject {
        bucket: bucket.id,
        key: key.to_owned(),
        version,
    };
    let found = admission.read(operation).await;
    found.map_err(|failure| object_error(failure, key, version))
}

/// The S3 error for a failed operation on one version of an object.
///
/// `NoSuchKey` includes the key; `NoSuchVersion` includes the key and the version. A delete marker
/// is `MethodNotAllowed` if the request named its version, otherwise `NoSuchKey`; both have the
/// headers that describe the marker. Other errors are the same as in other operations.
pub fn object_error(failure: Failure, key: &str, version: Option<VersionId>) -> S3Error {
    match failure {
        Failure::Metadata(MetadataError::DeleteMarker {
            version: marker,
            modified_ms,
        }) => {
            let error = match version {
                None => S3Error::new(ErrorCode::NoSuchKey).and("Key", key),
                Some(_) => S3Error::new(ErrorCode::MethodNotAllowed)
                    .and("ResourceType", "DeleteMarker")
                    .with_header("allow", "DELETE")
                    .with_header("last-modified", http_date(modified_ms / 1_000)),
            };
            error
                .with_header("x-amz-delete-marker", "true")
                .with_header(version_id::HEADER, version_id::text(marker))
        }
        failure => {
            let error = S3Error::from(failure);
            match (error.code, version) {
                (ErrorCode::NoSuchKey, _) => error.and("Key", key),
                (ErrorCode::NoSuchVersion, Some(version)) => error
                    .and("Key", key)
                    .and("VersionId", version_id::text(version)),
                _ => error,
            }
        }
    }
}
