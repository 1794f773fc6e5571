//! The tags of a version.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectTagging.html>

use super::change_attributes::change_attributes;
use crate::request::Request;
use http::StatusCode;
use object_http::access::{RequiredRight, Target};
use object_http::find_object::find_head;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::AttributeChange;
use s3_wire::error::S3Error;
use s3_wire::tags::OBJECT_TAGS_MAX;
use s3_wire::xml::{TAGGING_BYTES_MAX, Tagging};

/// GetObjectTagging: returns the tags of a version.
pub(super) async fn get(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bucket = request.admission.bucket()?;
    let version = request.parameters.version()?;
    let object = find_head(&request.admission, bucket, request.key(), version).await?;
    let tags = object.attributes.tags;
    let mut response = response::xml(Tagging { tags }.to_xml());
    version_id::set(&mut response, bucket, object.version);
    Ok(response)
}

/// PutObjectTagging: replaces the tags of a version. This creates no new version.
pub(super) async fn put(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = request.document(TAGGING_BYTES_MAX).await?;
    let tagging = Tagging::parse(&document, OBJECT_TAGS_MAX)?;
    // A policy can allow certain tags only.
    let target = Target::Tagging {
        key: request.key().to_owned(),
        version: request.parameters.version()?,
        tags: tagging.tags.as_slice().into(),
    };
    request
        .admission
        .check_action(target, RequiredRight::Write)
        .await?;
    let change = AttributeChange::Tags(tagging.tags);
    change_attributes(request, change, StatusCode::OK).await
}

/// DeleteObjectTagging: deletes all tags of a version.
pub(super) async fn delete(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let change = AttributeChange::Tags(Vec::new());
    change_attributes(request, change, StatusCode::NO_CONTENT).await
}
