//! DeleteBucketCors: withdraws the permission for web pages of other origins.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketCors.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;

/// Handles a DeleteBucketCors request.
pub(crate) async fn delete_bucket_cors(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    super::write(request, SettingKind::Cors, None).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}
