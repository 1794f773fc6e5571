//! AbortMultipartUpload: deletes an upload and its parts.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_AbortMultipartUpload.html>

use crate::request::Request;
use http::StatusCode;
use object_http::response::{self, Response};
use protocol::metadata::request::AbortUpload;
use s3_wire::error::S3Error;

/// Handles an AbortMultipartUpload request.
pub(super) async fn abort(request: &mut Request<'_>) -> Result<Response, S3Error> {
    for name in ["x-amz-if-match-initiated-time", "if-match"] {
        if request.parameters.header(name)?.is_some() {
            return Err(S3Error::not_implemented("Header", name));
        }
    }
    let change = AbortUpload {
        bucket: request.admission.bucket()?.id,
        key: request.key().to_owned(),
        upload: request.parameters.upload_id().to_owned(),
    };
    request.admission.write(change).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}
