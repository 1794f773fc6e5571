//! HeadBucket and GetBucketLocation: served from the authorization result alone.
//!
//! For these operations the admission uses a fresh reply from metadata, so the result is current.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_HeadBucket.html>

use crate::request::Request;
use http::StatusCode;
use object_http::response::{self, Response};
use s3_wire::error::S3Error;
use s3_wire::xml::LocationConstraint;

/// Confirms that the bucket exists and that the caller has access to it.
pub(super) fn head_bucket(request: &Request<'_>) -> Result<Response, S3Error> {
    request.admission.bucket()?;
    Ok(response::empty(StatusCode::OK))
}

/// Returns the only region of this store.
pub(super) fn get_bucket_location(request: &Request<'_>) -> Result<Response, S3Error> {
    request.admission.bucket()?;
    let region = &request.worker.region;
    Ok(response::xml(LocationConstraint { region }.to_xml()))
}
