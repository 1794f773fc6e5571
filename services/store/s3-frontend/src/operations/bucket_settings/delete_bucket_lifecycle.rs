//! DeleteBucketLifecycle: ends automatic deletion.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketLifecycle.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;

/// Handles a DeleteBucketLifecycle request.
pub(crate) async fn delete_bucket_lifecycle(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    super::write(request, SettingKind::Lifecycle, None).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}
