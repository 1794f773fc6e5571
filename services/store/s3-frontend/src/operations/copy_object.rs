//! CopyObject: copies an object, without copying bytes if possible.
//!
//! A copy within a bucket refers to the same blocks. The bytes are copied if the destination is
//! another bucket (each bucket hashes block names with its own key), if the client requests a
//! different checksum algorithm, or if source or copy is encrypted. The copy does not inherit the
//! encryption of the source.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_CopyObject.html>

use super::access_control_list::acl_for_new_object;
use super::copy_source::{Source, SourceInput};
use super::expiration::{ExpirationInput, set_expiration};
use super::object_data::{DEFAULT_ALGORITHM, check_size, copy_range, new_object};
use super::object_input::{ObjectInput, is_non_inherited};
use super::put_object::check_precondition;
use super::xml_checksum;
use crate::parameters::Parameters;
use crate::request::Request;
use object_http::blocks::{Hold, ReadFailure, Reader};
use object_http::encryption::{self, Cipher};
use object_http::limits::STALE_RETRIES_MAX;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::request::PutObject;
use protocol::metadata::{Attributes, Content, EventKind, MetadataError, NewObject, Precondition};
use s3_wire::checksum::{self, Algorithm};
use s3_wire::encryption::Requested;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::STORAGE_CLASS;
use s3_wire::xml::CopyObjectResult;

/// Whether to copy the headers or the tags of the source. With `COPY`, the values in the request
/// are ignored, as with AWS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Directive {
    Copy,
    Replace,
}

/// The parameters of CopyObject.
#[derive(Debug)]
pub(super) struct Input<'a> {
    source: SourceInput<'a>,
    metadata: Directive,
    tagging: Directive,
    /// Headers and tags apply only with [`Directive::Replace`]; redirect and storage class always
    /// apply.
    object: ObjectInput,
    checksum: Option<Algorithm>,
    precondition: Precondition,
}

impl<'a> Input<'a> {
    pub(super) fn parse(parameters: Parameters<'a>, now_s: u64) -> Result<Self, S3Error> {
        Ok(Self {
            metadata: directive(parameters, "x-amz-metadata-directive")?,
            tagging: directive(parameters, "x-amz-tagging-directive")?,
            object: ObjectInput::parse(parameters, now_s)?,
            checksum: checksum::chosen_algorithm(parameters.headers)?,
            precondition: parameters.precondition()?,
            source: SourceInput::parse(parameters)?,
        })
    }

    /// The headers of the copy.
    fn headers(&self, source: &Source) -> Vec<(String, String)> {
        if self.metadata == Directive::Replace {
            return self.object.headers.clone();
        }
        let copied = source.object.headers.iter();
        copied
            .filter(|(name, _)| !is_non_inherited(name))
            .chain(self.object.non_inherited_headers())
            .cloned()
            .collect()
    }
}

/// Handles a CopyObject request.
pub(super) async fn copy_object(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let access_list = acl_for_new_object(&request.admission, request.parameters.headers).await?;
    let mut input = Input::parse(request.parameters, request.worker.now_s())?;
    let algorithm = input.checksum;
    let bucket = request.admission.bucket()?.clone();
    let source_bucket = input.source.admit(request).await?;
    // A copy of an older version onto its own key restores that version.
    let onto_itself = source_bucket.id == bucket.id
        && input.source.key == request.key()
        && input.source.version.is_none();
    // The default storage class is not stored, but a copy can reset an object to it.
    let has_changes = input.object.encryption != Requested::Default
        || input.object.non_inherited_headers().count() > 0
        || request.parameters.header(STORAGE_CLASS)?.is_some();
    if onto_itself && input.metadata == Directive::Copy && algorithm.is_none() && !has_changes {
        let message = "This copy request is illegal because it is trying to copy an object to \
                       itself without changing the object's metadata, storage class, website \
                       redirect location or encryption attributes.";
        return Err(S3Error::with(ErrorCode::InvalidRequest, message));
    }
    let (admission, key) = (&request.admission, request.key());
    check_precondition(admission, bucket.id, key, &input.precondition).await?;

    for _ in 0..STALE_RETRIES_MAX {
        // A new cipher for each attempt, because a salt must not be used twice.
        let cipher = encryption::for_new_object(&input.object.encryption, admission).await?;
        let source = input.source.find(request, &source_bucket).await?;
        check_size(source.object.size)?;
        let shares_blocks = source_bucket.id == bucket.id
            && cipher.is_none()
            && source.stream.is_none()
            && !wants_other_checksum(&source, algorithm);
        let cipher = cipher.as_ref();
        let copy = match shares_blocks {
            true => share_blocks(request, &source).await,
            false => make_copy(request, &source, algorithm, cipher).await,
        };
        let (mut object, hold) = match copy {
            Ok(copy) => copy,
            Err(ReadFailure::Gone) => {
                request.admission.note_retry();
                continue;
            }
            Err(ReadFailure::Error(error)) => return Err(error),
        };
        object.headers = input.headers(&source);
        object.headers.extend(access_list.clone());
        object.attributes = input.object.attributes.clone();
        if input.tagging == Directive::Copy {
            object.attributes.tags = source.object.attributes.tags.clone();
        }
        let copied = shares_blocks && matches!(object.content, Content::Blocks(_));
        let (etag, checksum) = (object.etag.clone(), object.checksum.clone());
        let (size, tags) = (object.size, object.attributes.tags.clone());
        let change = PutObject {
            bucket: bucket.id,
            key: request.key().to_owned(),
            object,
            precondition: input.precondition.clone(),
            copied,
            event: EventKind::Copy,
        };
        let written = match request.admission.write_held(change, hold).await {
            // The source was replaced; the conditions must hold for the new one.
            Err(Failure::Metadata(MetadataError::SourceChanged)) => continue,
            result => result?,
        };
        let (modified_ms, version) = (written.modified_ms, written.version);
        let result = CopyObjectResult {
            modified_ms,
            etag: &etag,
            checksum: checksum.as_ref().and_then(xml_checksum),
        };
        let mut response = response::xml(result.to_xml());
        version_id::set_created(&mut response, version);
        source.set_version(&mut response);
        encryption::set_headers(&mut response, cipher.map(|one| &one.headers));
        let copy = ExpirationInput {
            key: request.key(),
            size,
            tags: &tags,
            modified_ms,
        };
        set_expiration(&mut response, &request.admission, &copy).await;
        return Ok(response);
    }
    Err(ReadFailure::Gone.into())
}

fn directive(parameters: Parameters<'_>, name: &'static str) -> Result<Directive, S3Error> {
    match parameters.header(name)? {
        None | Some("COPY") => Ok(Directive::Copy),
        Some("REPLACE") => Ok(Directive::Replace),
        Some(other) => Err(S3Error::argument("Unknown directive.", name, other)),
    }
}

fn wants_other_checksum(source: &Source, wanted: Option<Algorithm>) -> bool {
    let stored = source.object.checksum.as_ref();
    wanted.is_some_and(|wanted| {
        stored.is_none_or(|stored| stored.algorithm != wanted.name() || stored.composite)
    })
}

/// Creates a copy that refers to the blocks of the source. Headers and attributes are still empty.
async fn share_blocks(
    request: &Request<'_>,
    source: &Source,
) -> Result<(NewObject, Hold), ReadFailure> {
    let Source { bucket, object, .. } = source;
    let content = match &object.content {
        Content::Inline(bytes) => Content::Inline(bytes.clone()),
        content => {
            let reader = Reader::new(&request.admission, bucket.id, content, 0..object.size);
            Content::Blocks(reader.all_blocks().await?)
        }
    };
    let copy = NewObject {
        size: object.size,
        etag: object.etag.clone(),
        headers: Vec::new(),
        checksum: object.checksum.clone(),
        attributes: Attributes::default(),
        encryption: None,
        content,
    };
    Ok((copy, Hold::default()))
}

/// Creates a copy with blocks of its own, and the hold that pins them until the copy is visible.
/// Headers and attributes are still empty.
async fn make_copy(
    request: &Request<'_>,
    source: &Source,
    algorithm: Option<Algorithm>,
    cipher: Option<&Cipher>,
) -> Result<(NewObject, Hold), ReadFailure> {
    let (range, stored) = (0..source.object.size, source.object.checksum.as_ref());
    let stored = stored.and_then(|stored| Algorithm::from_name(&stored.algorithm));
    let algorithm = algorithm.or(stored).unwrap_or(DEFAULT_ALGORITHM);
    let (placed, summary) = copy_range(request, source, range, algorithm, true, cipher).await?;
    Ok((new_object(&summary, placed.content, cipher), placed.hold))
}
