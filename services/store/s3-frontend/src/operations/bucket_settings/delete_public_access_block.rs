//! DeletePublicAccessBlock: lifts the restrictions on public policies.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeletePublicAccessBlock.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;

/// Handles a DeletePublicAccessBlock request.
pub(crate) async fn delete_public_access_block(
    request: &mut Request<'_>,
) -> Result<Answer, S3Error> {
    super::write(request, SettingKind::PublicAccessBlock, None).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}
