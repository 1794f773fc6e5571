//! Changes the attributes of one version, for PutObjectTagging, PutObjectRetention,
//! PutObjectLegalHold and DeleteObjectTagging.

use crate::request::Request;
use http::StatusCode;
use object_http::find_object::object_error;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::AttributeChange;
use protocol::metadata::request::ChangeAttributes;
use s3_wire::error::S3Error;

/// Changes the version that the request names. The response has no body, the given status and the
/// version id.
///
/// # Errors
/// `NoSuchKey`, `NoSuchVersion`, `MethodNotAllowed` for a delete marker; `InvalidRequest` and
/// `AccessDenied` if object lock forbids the change.
pub(super) async fn change_attributes(
    request: &Request<'_>,
    change: AttributeChange,
    status: StatusCode,
) -> Result<Response, S3Error> {
    let bucket = request.admission.bucket()?;
    let version = request.parameters.version()?;
    let change = ChangeAttributes {
        bucket: bucket.id,
        key: request.key().to_owned(),
        version,
        change,
    };
    let changed = request.admission.write(change).await;
    let changed = changed.map_err(|failure| object_error(failure, request.key(), version))?;
    let mut response = response::empty(status);
    version_id::set(&mut response, bucket, changed.version);
    Ok(response)
}
