//! DeleteBucketEncryption: turns off encryption for new objects whose request does not ask for it.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketEncryption.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;

/// Handles a DeleteBucketEncryption request.
pub(crate) async fn delete_bucket_encryption(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    super::write(request, SettingKind::Encryption, None).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}
