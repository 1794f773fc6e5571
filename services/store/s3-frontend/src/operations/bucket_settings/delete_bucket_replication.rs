//! DeleteBucketReplication: succeeds without effect, because no bucket has a replication
//! configuration.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketReplication.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use s3_wire::error::S3Error;

/// Handles a DeleteBucketReplication request.
pub(crate) async fn delete_bucket_replication(
    request: &mut Request<'_>,
) -> Result<Answer, S3Error> {
    request.admission.bucket()?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}
