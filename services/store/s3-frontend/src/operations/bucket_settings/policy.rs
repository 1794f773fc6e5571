//! The policy of a bucket.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketPolicy.html>

use crate::request::Request;
use http::StatusCode;
use object_http::response::{self, Response};
use protocol::bucket_settings::SettingKind;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::policy::{Policy, PolicyOwner};
use s3_wire::settings::{PublicAccessBlock, policy_status};

/// GetBucketPolicy: returns the policy as the client sent it.
pub(crate) async fn get(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = super::read(request, SettingKind::Policy).await?;
    let document = document.ok_or(ErrorCode::NoSuchBucketPolicy)?;
    let mut response = response::xml(super::text(document)?);
    response::set(&mut response, "content-type", "application/json");
    Ok(response)
}

/// GetBucketPolicyStatus: returns whether the policy is public.
pub(crate) async fn get_status(request: &mut Request<'_>) -> Result<Response, S3Error> {
    request.admission.bucket()?;
    let policy = request
        .admission
        .bucket_policy()
        .ok_or(ErrorCode::NoSuchBucketPolicy)?;
    Ok(response::xml(policy_status(policy.is_public())))
}

/// PutBucketPolicy: sets the policy of the bucket. It applies to all requests after the response.
pub(crate) async fn put(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = super::body(request).await?;
    let policy = Policy::parse_new(
        &document,
        PolicyOwner::Bucket(&request.admission.bucket()?.name),
    )?;
    if policy.is_public() && blocks_public_policy(request).await? {
        let message = "public policies are blocked by the BlockPublicPolicy setting of this bucket";
        return Err(S3Error::with(ErrorCode::AccessDenied, message));
    }
    super::write(request, SettingKind::Policy, Some(document)).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

async fn blocks_public_policy(request: &Request<'_>) -> Result<bool, S3Error> {
    match super::read(request, SettingKind::PublicAccessBlock).await? {
        Some(document) => Ok(PublicAccessBlock::parse(&document)?.block_public_policy),
        None => Ok(false),
    }
}
