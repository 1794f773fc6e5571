//! GetPublicAccessBlock: returns the restrictions on public policies.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetPublicAccessBlock.html>

use crate::request::Request;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::{ErrorCode, S3Error};

/// Handles a GetPublicAccessBlock request.
pub(crate) async fn get_public_access_block(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let document = super::read(request, SettingKind::PublicAccessBlock).await?;
    let document = document.ok_or(ErrorCode::NoSuchPublicAccessBlockConfiguration)?;
    Ok(answer::xml(super::text(document)?))
}
