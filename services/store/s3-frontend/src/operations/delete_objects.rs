//! DeleteObjects: deletes up to 1,000 keys independently; an error does not affect the others.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteObjects.html>

use super::object_attributes::{BYPASS, may_bypass};
use crate::parameters::Parameters;
use crate::request::Request;
use futures_util::StreamExt;
use object_http::access::{RequiredRight, delete_action};
use object_http::admission::Admission;
use object_http::leading_slashes;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{Precondition, VersionId, reply, request};
use s3_wire::checksum::Expected;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::names::check_key;
use s3_wire::xml::{
    DELETE_BYTES_MAX, DeleteError, DeleteObject, DeleteRequest, DeleteResult, Deleted,
};

/// Parallel deletions. Metadata commits calls that arrive together with one write to disk.
const CONCURRENCY: usize = 64;

/// The parameters of DeleteObjects.
#[derive(Debug)]
pub(super) struct Input {
    digests: Expected,
    bypass: bool,
}

impl Input {
    pub(super) fn parse(parameters: Parameters<'_>) -> Result<Self, S3Error> {
        let digests = parameters.digests()?;
        check_digest(&digests)?;
        Ok(Self {
            digests,
            bypass: parameters.flag(BYPASS)?,
        })
    }
}

/// Handles a DeleteObjects request.
pub(super) async fn delete_objects(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let admission = request.admission.clone();
    let Input { digests, bypass } = Input::parse(request.parameters)?;
    let kib = request.document_kib(DELETE_BYTES_MAX);
    let _share = request.worker.budget.take(kib).await?;
    let document = request.document_with(digests, DELETE_BYTES_MAX).await?;
    let wanted = DeleteRequest::parse(&document)?;
    drop(document);

    let results: Vec<Result<_, S3Error>> = futures_util::stream::iter(&wanted.objects)
        .map(|object| delete_one(&admission, object, bypass))
        .buffered(CONCURRENCY)
        .collect()
        .await;

    let mut logged = Vec::new();
    if admission.has_setting(SettingKind::Logging) {
        let deletions = wanted.objects.iter().zip(&results);
        logged.extend(deletions.map(|(object, result)| {
            let error = result.as_ref().err().map(|error| error.code);
            (object.key.clone(), object.version_id.clone(), error)
        }));
    }
    let mut response = DeleteResult::default();
    for (object, result) in wanted.objects.iter().zip(&results) {
        let (key, version_id) = (object.key.as_str(), object.version_id.as_deref());
        match result {
            Ok(_) if wanted.quiet => {}
            Ok(marker) => {
                response.deleted.push(Deleted {
                    key,
                    version_id,
                    delete_marker_version_id: marker.as_deref(),
                });
            }
            Err(error) => response.errors.push(DeleteError {
                key,
                version_id,
                code: error.code,
                message: &error.message,
            }),
        }
    }
    let mut response = response::xml(response.to_xml());
    if !logged.is_empty() {
        response.extensions_mut().insert(Deletions(logged));
    }
    Ok(response)
}

/// A response extension that passes each deletion (key, version, error) to the access log.
#[derive(Clone)]
pub(crate) struct Deletions(pub(crate) Vec<(String, Option<String>, Option<ErrorCode>)>);

/// The list of keys must have a digest, because a damaged list could delete the wrong objects.
fn check_digest(digests: &Expected) -> Result<(), S3Error> {
    if digests.content_md5.is_some() || digests.algorithm().is_some() {
        return Ok(());
    }
    let message = "Missing required header for this request: Content-MD5 OR x-amz-checksum-*";
    Err(S3Error::with(ErrorCode::InvalidRequest, message))
}

/// Deletes one object. Returns the version id of the delete marker, if one was created or deleted.
async fn delete_one(
    admission: &Admission,
    object: &DeleteObject,
    bypass: bool,
) -> Result<Option<String>, S3Error> {
    check_key(&object.key)?;
    let version = object.version_id.as_deref().filter(|text| !text.is_empty());
    let version: Option<VersionId> = version.map(version_id::parse).transpose()?;
    let mut key = object.key.clone();
    leading_slashes::resolve(admission.worker(), &admission.bucket()?.name, &mut key).await?;
    let action = delete_action(version.is_some());
    let admission = admission
        .for_object(action, &key, version, RequiredRight::Write)
        .await?;
    if bypass {
        may_bypass(&admission, &key, version).await?;
    }
    // These conditions exist for directory buckets only, and AWS never ignores them.
    if object.last_modified.is_some() {
        return Err(S3Error::not_implemented("Element", "LastModifiedTime"));
    }
    if object.size.is_some() {
        return Err(S3Error::not_implemented("Element", "Size"));
    }
    let precondition = match object.etag.as_deref() {
        None => Precondition::None,
        Some("*") => Precondition::Present,
        Some(etag) => Precondition::Etag(etag.to_owned()),
    };
    let bucket = admission.bucket()?.id;
    let change = request::DeleteObject {
        bucket,
        key,
        version,
        precondition,
        bypass,
    };
    let reply::Deleted { version, marker } = admission.write(change).await?;
    Ok(version.filter(|_| marker).map(version_id::text))
}
