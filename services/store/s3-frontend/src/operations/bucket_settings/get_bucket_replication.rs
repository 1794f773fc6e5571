//! GetBucketReplication: returns an error, because no bucket has a replication configuration.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketReplication.html>

use crate::request::Request;
use object_http::answer::Answer;
use s3_wire::error::ErrorCode;
use s3_wire::error::S3Error;

/// Handles a GetBucketReplication request.
pub(crate) async fn get_bucket_replication(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    request.admission.bucket()?;
    Err(ErrorCode::ReplicationConfigurationNotFoundError.into())
}
