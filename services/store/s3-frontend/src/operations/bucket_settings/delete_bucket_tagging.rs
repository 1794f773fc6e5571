//! DeleteBucketTagging: deletes the tags of the bucket.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketTagging.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;

/// Handles a DeleteBucketTagging request.
pub(crate) async fn delete_bucket_tagging(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    super::write(request, SettingKind::Tagging, None).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}
