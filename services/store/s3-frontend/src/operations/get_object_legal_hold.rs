//! GetObjectLegalHold: returns whether a version has a legal hold.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectLegalHold.html>

use super::bucket_state::check_lock;
use crate::request::Request;
use object_http::answer::{self, Answer};
use object_http::find_object::find_object;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::xml::LegalHold;

/// Handles a GetObjectLegalHold request.
pub(super) async fn get_object_legal_hold(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let bucket = request.admission.bucket()?;
    let version = request.parameters.version()?;
    let object = find_object(&request.admission, bucket, request.key(), version).await?;
    check_lock(request).await?;
    let on = object.attributes.legal_hold;
    let on = on.ok_or(ErrorCode::NoSuchObjectLockConfiguration)?;
    Ok(answer::xml(LegalHold { on }.to_xml()))
}
