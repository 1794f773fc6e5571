//! DeleteBucketPolicy: deletes the policy of the bucket.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketPolicy.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;

/// Handles a DeleteBucketPolicy request.
pub(crate) async fn delete_bucket_policy(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    super::write(request, SettingKind::Policy, None).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}
