//! PutBucketVersioning: enables or suspends versioning. Existing objects get the version id `null`.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketVersioning.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use object_http::metadata::unexpected;
use protocol::metadata::{Operation, Reply, Versioning};
use s3_wire::error::S3Error;
use s3_wire::xml::{LOCK_BYTES_MAX, VersioningConfiguration};

/// Handles a PutBucketVersioning request.
pub(super) async fn put_bucket_versioning(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let document = request.document(LOCK_BYTES_MAX).await?;
    let versioning = match VersioningConfiguration::parse(&document)? {
        true => Versioning::Enabled,
        false => Versioning::Suspended,
    };
    let name = request.admission.bucket()?.name.clone();
    let operation = Operation::PutVersioning { name, versioning };
    match request.admission.write(operation).await? {
        Reply::Done => Ok(answer::empty(StatusCode::OK)),
        other => Err(unexpected(&other)),
    }
}
