//! DeleteObject: deletes one version, or the object. In a bucket with versioning, deleting the
//! object adds a delete marker. Deleting a missing object succeeds.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteObject.html>

use super::object_attributes::{BYPASS, may_bypass};
use crate::parameters::Parameters;
use crate::request::Request;
use http::StatusCode;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::request::DeleteObject;
use protocol::metadata::{Precondition, VersionId, reply};
use s3_wire::error::S3Error;

/// The parameters of DeleteObject.
#[derive(Debug)]
pub(super) struct Input {
    version: Option<VersionId>,
    precondition: Precondition,
    bypass: bool,
}

impl Input {
    pub(super) fn parse(parameters: Parameters<'_>) -> Result<Self, S3Error> {
        Ok(Self {
            version: parameters.version()?,
            precondition: parameters.precondition()?,
            bypass: parameters.flag(BYPASS)?,
        })
    }
}

/// Handles a DeleteObject request.
pub(super) async fn delete_object(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let input = Input::parse(request.parameters)?;
    if input.bypass {
        may_bypass(&request.admission, request.key(), input.version).await?;
    }
    let change = DeleteObject {
        bucket: request.admission.bucket()?.id,
        key: request.key().to_owned(),
        version: input.version,
        precondition: input.precondition,
        bypass: input.bypass,
    };
    let reply::Deleted { version, marker } = request.admission.write(change).await?;
    let mut response = response::empty(StatusCode::NO_CONTENT);
    if let Some(version) = version {
        response::set(
            &mut response,
            version_id::HEADER,
            &version_id::text(version),
        );
    }
    if marker {
        response::set(&mut response, "x-amz-delete-marker", "true");
    }
    Ok(response)
}
