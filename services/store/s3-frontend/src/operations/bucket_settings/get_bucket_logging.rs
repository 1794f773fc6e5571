//! GetBucketLogging: where the access log of a bucket goes.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketLogging.html>

use super::read;
use crate::request::Request;
use object_http::answer::{self, Answer};
use object_http::credentials::Logging;
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;
use s3_wire::settings::BucketLogging;

/// Handles a GetBucketLogging request.
pub(crate) async fn get_bucket_logging(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let document = read(request, SettingKind::Logging).await?;
    let logging = document.and_then(|document| Logging::from_bytes(&document));
    let target = logging.as_ref().map(|logging| &logging.target);
    Ok(answer::xml(BucketLogging::to_xml(target)))
}
