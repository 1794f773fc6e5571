//! PutObjectLockConfiguration: enables object lock for a bucket with versioning, or changes the
//! default retention. Object lock cannot be disabled again.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectLockConfiguration.html>

use super::object_attributes::mode_to_metadata;
use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use object_http::metadata::unexpected;
use protocol::metadata::{Change, ObjectLock, Reply, RetentionSpan};
use s3_wire::error::S3Error;
use s3_wire::xml::{LOCK_BYTES_MAX, LockSpan, ObjectLockConfiguration};

/// Handles a PutObjectLockConfiguration request.
pub(super) async fn put_object_lock_configuration(
    request: &mut Request<'_>,
) -> Result<Answer, S3Error> {
    let document = request.document(LOCK_BYTES_MAX).await?;
    let configuration = ObjectLockConfiguration::parse(&document)?;
    let default = configuration.default.map(|(mode, span)| {
        let span = match span {
            LockSpan::Days(days) => RetentionSpan::Days(days),
            LockSpan::Years(years) => RetentionSpan::Years(years),
        };
        (mode_to_metadata(mode), span)
    });
    let bucket = request.admission.bucket()?.id;
    let lock = ObjectLock { default };
    let change = Change::PutObjectLock { bucket, lock };
    match request.admission.write(change).await? {
        Reply::Done => Ok(answer::empty(StatusCode::OK)),
        other => Err(unexpected(&other)),
    }
}
