//! The versioning state of a bucket.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketVersioning.html>

use crate::request::Request;
use http::StatusCode;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use protocol::metadata::request::{GetVersioning, PutVersioning};
use protocol::metadata::{MetadataError, ObjectLock, Versioning};
use s3_wire::error::S3Error;
use s3_wire::xml::{LOCK_BYTES_MAX, VersioningConfiguration};

/// GetBucketVersioning: returns the versioning state of a bucket.
pub(super) async fn get(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let (versioning, _) = find_versioning(request).await?;
    let status = match versioning {
        Versioning::Off => None,
        Versioning::Enabled => Some("Enabled"),
        Versioning::Suspended => Some("Suspended"),
    };
    Ok(response::xml(VersioningConfiguration { status }.to_xml()))
}

/// PutBucketVersioning: enables or suspends versioning. Existing objects get the version id `null`.
pub(super) async fn put(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = request.document(LOCK_BYTES_MAX).await?;
    let versioning = match VersioningConfiguration::parse(&document)? {
        true => Versioning::Enabled,
        false => Versioning::Suspended,
    };
    let name = request.admission.bucket()?.name.clone();
    let operation = PutVersioning { name, versioning };
    request.admission.write(operation).await?;
    Ok(response::empty(StatusCode::OK))
}

/// Versioning and object lock of the request's bucket.
///
/// # Errors
/// `NoSuchBucket`.
pub(super) async fn find_versioning(
    request: &Request<'_>,
) -> Result<(Versioning, Option<ObjectLock>), S3Error> {
    let bucket = request.admission.bucket()?.id;
    let state = request.admission.read(GetVersioning { bucket }).await?;
    Ok((state.versioning, state.lock))
}

/// Refuses requests about object lock in a bucket without it.
///
/// # Errors
/// `InvalidRequest`, `NoSuchBucket`.
pub(super) async fn check_lock(request: &Request<'_>) -> Result<(), S3Error> {
    match find_versioning(request).await? {
        (_, Some(_)) => Ok(()),
        (_, None) => Err(Failure::Metadata(MetadataError::NoObjectLock).into()),
    }
}
