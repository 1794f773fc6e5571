//! GetBucketPolicy: returns the policy as the client sent it.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketPolicy.html>

use crate::request::Request;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::{ErrorCode, S3Error};

/// Handles a GetBucketPolicy request.
pub(crate) async fn get_bucket_policy(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let document = super::read(request, SettingKind::Policy).await?;
    let document = document.ok_or(ErrorCode::NoSuchBucketPolicy)?;
    let mut answer = answer::xml(super::text(document)?);
    answer::set(&mut answer, "content-type", "application/json");
    Ok(answer)
}
