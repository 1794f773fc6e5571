//! PutObject: stores the body of a request as an object.
//!
//! Steps: check the precondition (only if the body is large, to save the client a useless upload),
//! write the body to blocks on disk, compare the digests, then send *one* command to metadata that
//! checks the precondition again and makes the object visible. After an interrupted upload nothing
//! is visible, and garbage collection removes its blocks because their pins are released.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObject.html>

use super::access_control_list::acl_for_new_object;
use super::expiration::{ExpirationInput, set_expiration};
use super::object_data::{DEFAULT_ALGORITHM, check_size, new_object, receive, upload_response};
use super::object_input::ObjectInput;
use crate::parameters::Parameters;
use crate::request::Request;
use object_http::admission::Admission;
use object_http::encryption;
use object_http::metadata::Failure;
use object_http::response::Response;
use object_http::version_id;
use protocol::metadata::request::{HeadObject, PutObject};
use protocol::metadata::{
    BucketId, EventKind, INLINE_BYTES_MAX, MetadataError, NewObject, Precondition,
};
use s3_wire::checksum::Expected;
use s3_wire::error::{ErrorCode, S3Error};

/// The parameters of PutObject.
#[derive(Debug)]
pub(super) struct Input {
    object: ObjectInput,
    digests: Expected,
    precondition: Precondition,
}

impl Input {
    pub(super) fn parse(parameters: Parameters<'_>, now_s: u64) -> Result<Self, S3Error> {
        let object = ObjectInput::parse(parameters, now_s)?;
        let digests = parameters.digests()?;
        object.check_digest(&digests)?;
        Ok(Self {
            object,
            digests,
            precondition: parameters.precondition()?,
        })
    }
}

/// Handles a PutObject request.
pub(super) async fn put_object(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let access_list = acl_for_new_object(&request.admission, request.parameters.headers).await?;
    let admission = request.admission.clone();
    let worker = request.worker.clone();
    let bucket = admission.bucket()?.clone();
    let key = request.key().to_owned();
    let mut input = Input::parse(request.parameters, worker.now_s())?;
    input.object.headers.extend(access_list);
    let cipher = encryption::for_new_object(&input.object.encryption, &admission).await?;

    let upload = request.upload(input.digests, DEFAULT_ALGORITHM)?;
    check_size(upload.length())?;
    // Sending a small body is cheaper for the client than this check, which needs a call to the
    // bucket's shard leader.
    if upload.length() > INLINE_BYTES_MAX as u64 {
        check_precondition(&admission, bucket.id, &key, &input.precondition).await?;
    }

    let (placed, summary) = receive(&worker, &bucket, upload, true, cipher.as_ref()).await?;

    let tags = input.object.attributes.tags.clone();
    let object = NewObject {
        headers: input.object.headers,
        attributes: input.object.attributes,
        ..new_object(&summary, placed.content, cipher.as_ref())
    };
    let (etag, checksum) = (object.etag.clone(), object.checksum.clone());
    let change = PutObject {
        bucket: bucket.id,
        key,
        object,
        precondition: input.precondition,
        copied: false,
        event: EventKind::Put,
    };
    let written = admission.write_held(change, placed.hold).await?;
    let mut response = upload_response(&etag, checksum.as_ref());
    version_id::set_created(&mut response, written.version);
    encryption::set_headers(&mut response, cipher.as_ref().map(|one| &one.headers));
    let object = ExpirationInput {
        key: request.key(),
        size: written.size,
        tags: &tags,
        modified_ms: written.modified_ms,
    };
    set_expiration(&mut response, &admission, &object).await;
    Ok(response)
}

/// Refuses an upload early if its precondition does not hold now. Metadata makes the final
/// decision.
pub(super) async fn check_precondition(
    admission: &Admission,
    bucket: BucketId,
    key: &str,
    precondition: &Precondition,
) -> Result<(), S3Error> {
    if *precondition == Precondition::None {
        return Ok(());
    }
    let operation = HeadObject {
        bucket,
        key: key.to_owned(),
        version: None,
    };
    let found = match admission.read(operation).await {
        Ok(object) => Some(object.etag),
        Err(Failure::Metadata(MetadataError::NoSuchKey | MetadataError::DeleteMarker { .. })) => {
            None
        }
        Err(error) => return Err(error.into()),
    };
    match (precondition, found) {
        (Precondition::None, _)
        | (Precondition::Absent, None)
        | (Precondition::Present, Some(_)) => Ok(()),
        (Precondition::Etag(wanted), Some(etag)) if *wanted == etag => Ok(()),
        (Precondition::Etag(_), None) => Err(ErrorCode::NoSuchKey.into()),
        _ => Err(ErrorCode::PreconditionFailed.into()),
    }
}
