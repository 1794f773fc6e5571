//! GetObjectRetention: returns the retention of a version.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectRetention.html>

use super::bucket_state::check_lock;
use super::object_attributes::mode_from_metadata;
use crate::request::Request;
use object_http::answer::{self, Answer};
use object_http::find_object::find_object;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::xml::Retention;

/// Handles a GetObjectRetention request.
pub(super) async fn get_object_retention(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let bucket = request.admission.bucket()?;
    let version = request.parameters.version()?;
    let object = find_object(&request.admission, bucket, request.key(), version).await?;
    check_lock(request).await?;
    let kept = object.attributes.retention;
    let kept = kept.ok_or(ErrorCode::NoSuchObjectLockConfiguration)?;
    let retention = Retention {
        mode: mode_from_metadata(kept.mode),
        until_s: kept.until_ms / 1_000,
    };
    Ok(answer::xml(retention.to_xml()))
}
