//! The settings that have only one value: transfer acceleration, replication and request payment.

use crate::request::Request;
use http::StatusCode;
use object_http::response::{self, Response};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::settings::{accelerate_none, parse_request_payment, request_payment};

/// GetBucketAccelerateConfiguration: returns an empty configuration, because there is no transfer
/// acceleration.
pub(crate) async fn get_accelerate(request: &mut Request<'_>) -> Result<Response, S3Error> {
    request.admission.bucket()?;
    Ok(response::xml(accelerate_none()))
}

/// GetBucketReplication: returns an error, because no bucket has a replication configuration.
pub(crate) async fn get_replication(request: &mut Request<'_>) -> Result<Response, S3Error> {
    request.admission.bucket()?;
    Err(ErrorCode::ReplicationConfigurationNotFoundError.into())
}

/// DeleteBucketReplication: succeeds without effect, because no bucket has a replication
/// configuration.
pub(crate) async fn delete_replication(request: &mut Request<'_>) -> Result<Response, S3Error> {
    request.admission.bucket()?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// GetBucketRequestPayment: returns `BucketOwner`, the only mode.
pub(crate) async fn get_request_payment(request: &mut Request<'_>) -> Result<Response, S3Error> {
    request.admission.bucket()?;
    Ok(response::xml(request_payment()))
}

/// PutBucketRequestPayment: accepts only `BucketOwner`.
pub(crate) async fn put_request_payment(request: &mut Request<'_>) -> Result<Response, S3Error> {
    request.admission.bucket()?;
    let document = super::body(request).await?;
    parse_request_payment(&document)?;
    Ok(response::empty(StatusCode::OK))
}
