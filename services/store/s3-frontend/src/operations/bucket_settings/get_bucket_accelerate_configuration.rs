//! GetBucketAccelerateConfiguration: returns an empty configuration, because there is no transfer
//! acceleration.
//!
//! Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketAccelerateConfiguration.html>

use crate::request::Request;
use object_http::answer::{self, Answer};
use s3_wire::error::S3Error;
use s3_wire::settings::accelerate_none;

/// Handles a GetBucketAccelerateConfiguration request.
pub(crate) async fn get_bucket_accelerate_configuration(
    request: &mut Request<'_>,
) -> Result<Answer, S3Error> {
    request.admission.bucket()?;
    Ok(answer::xml(accelerate_none()))
}
