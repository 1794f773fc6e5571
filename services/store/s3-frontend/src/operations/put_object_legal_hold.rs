//! PutObjectLegalHold: sets or releases the legal hold of a version.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectLegalHold.html>

use super::change_attributes::change_attributes;
use crate::request::Request;
use http::StatusCode;
use object_http::answer::Answer;
use protocol::metadata::AttributeChange;
use s3_wire::error::S3Error;
use s3_wire::xml::{LOCK_BYTES_MAX, LegalHold};

/// Handles a PutObjectLegalHold request.
pub(super) async fn put_object_legal_hold(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let document = request.document(LOCK_BYTES_MAX).await?;
    let hold = LegalHold::parse(&document)?;
    let change = AttributeChange::LegalHold(hold.on);
    change_attributes(request, change, StatusCode::OK).await
}
