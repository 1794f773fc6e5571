//! PutObjectRetention: sets or extends the retention of a version. Callers with the right to change
//! the bucket can bypass governance mode; nobody can bypass compliance mode. Metadata decides when
//! it applies the change.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectRetention.html>

use super::change_attributes::change_attributes;
use super::object_attributes::{BYPASS, check_future, may_bypass, mode_to_metadata};
use crate::request::Request;
use http::StatusCode;
use object_http::answer::Answer;
use protocol::metadata::{AttributeChange, Retention as StoredRetention};
use s3_wire::error::S3Error;
use s3_wire::xml::{LOCK_BYTES_MAX, Retention};

/// Handles a PutObjectRetention request. An empty document deletes the retention, if that is
/// allowed.
pub(super) async fn put_object_retention(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let bypass = request.parameters.flag(BYPASS)?;
    if bypass {
        let version = request.parameters.version()?;
        may_bypass(&request.admission, request.key(), version).await?;
    }
    let document = request.document(LOCK_BYTES_MAX).await?;
    let asked = Retention::parse(&document)?;
    if let Some(asked) = &asked {
        check_future(request, asked.until_s)?;
    }
    let retention = asked.map(|asked| StoredRetention {
        mode: mode_to_metadata(asked.mode),
        until_ms: asked.until_s.saturating_mul(1_000),
    });
    let change = AttributeChange::Retention { retention, bypass };
    change_attributes(request, change, StatusCode::OK).await
}
