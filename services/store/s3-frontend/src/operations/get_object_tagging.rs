//! GetObjectTagging: returns the tags of a version.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectTagging.html>

use crate::request::Request;
use object_http::answer::{self, Answer};
use object_http::find_object::find_object;
use object_http::version_id;
use s3_wire::error::S3Error;
use s3_wire::xml::Tagging;

/// Handles a GetObjectTagging request.
pub(super) async fn get_object_tagging(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let bucket = request.admission.bucket()?;
    let version = request.parameters.version()?;
    let object = find_object(&request.admission, bucket, request.key(), version).await?;
    let tags = object.attributes.tags;
    let mut answer = answer::xml(Tagging { tags }.to_xml());
    version_id::set(&mut answer, bucket, object.version);
    Ok(answer)
}
