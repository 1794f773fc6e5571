//! UploadPartCopy: stores a range of an existing object as a part.
//!
//! The part refers to the blocks of the source if it is a whole object of the same bucket with
//! known digests. In all other cases the bytes are copied, because the entity tag of the part is
//! the MD5 of exactly these bytes.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_UploadPartCopy.html>

use super::copy_source::{Source, SourceInput};
use super::object_data::{DEFAULT_ALGORITHM, check_size, copy_range};
use super::upload_part::{blocks_of, find_upload, new_part, upload_algorithm};
use crate::parameters::Parameters;
use crate::request::Request;
use object_http::blocks::{Hold, ReadFailure};
use object_http::encryption::{self, Cipher};
use object_http::limits::STALE_RETRIES_MAX;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use protocol::metadata::request::PutPart;
use protocol::metadata::{Content, MetadataError, Part};
use s3_wire::checksum::{Algorithm, Checksum};
use s3_wire::encryption::CustomerKey;
use s3_wire::error::S3Error;
use s3_wire::range::copy_source_range;
use s3_wire::xml::CopyPartResult;
use std::ops::Range;

/// The parameters of UploadPartCopy.
#[derive(Debug)]
pub(super) struct Input<'a> {
    upload_id: &'a str,
    number: u16,
    source: SourceInput<'a>,
    /// The range of the source, not parsed yet: its limits depend on the size of the source.
    range: Option<&'a str>,
    customer_key: Option<CustomerKey>,
}

impl<'a> Input<'a> {
    pub(super) fn parse(parameters: Parameters<'a>) -> Result<Self, S3Error> {
        Ok(Self {
            upload_id: parameters.upload_id(),
            number: parameters.part_number()?,
            source: SourceInput::parse(parameters)?,
            range: parameters.header("x-amz-copy-source-range")?,
            customer_key: parameters.customer_key()?,
        })
    }
}

/// Handles an UploadPartCopy request.
pub(super) async fn upload_part_copy(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bucket = request.admission.bucket()?.clone();
    let mut input = Input::parse(request.parameters)?;
    let upload = find_upload(request, input.upload_id).await?;
    let chosen = upload_algorithm(&upload);
    let algorithm = chosen.unwrap_or(DEFAULT_ALGORITHM);
    let source_bucket = input.source.admit(request).await?;

    for _ in 0..STALE_RETRIES_MAX {
        // A new cipher for each attempt, because a salt must not be used twice.
        let cipher = encryption::for_part(input.customer_key.as_ref(), &upload)?;
        let cipher = cipher.as_ref();
        let source = input.source.find(request, &source_bucket).await?;
        let size = source.object.size;
        let range = match input.range {
            None => 0..size,
            Some(text) => {
                let range = copy_source_range(text, size)?;
                range.first..range.last.saturating_add(1)
            }
        };
        check_size(range.end - range.start)?;
        let plain = cipher.is_none() && source.stream.is_none();
        let shares_blocks =
            plain && shares_blocks(&source, &range, algorithm) && source.bucket.id == bucket.id;
        let copy = match shares_blocks {
            true => Ok(share_blocks(&source)),
            false => make_part(request, &source, range, algorithm, cipher).await,
        };
        let (part, hold) = match copy {
            Ok(copy) => copy,
            Err(ReadFailure::Gone) => {
                request.admission.note_retry();
                continue;
            }
            Err(ReadFailure::Error(error)) => return Err(error),
        };
        let (etag, stored) = (part.etag.clone(), part.checksum.clone());
        let change = PutPart {
            bucket: bucket.id,
            key: upload.key.clone(),
            upload: upload.upload.clone(),
            number: input.number,
            part,
            copied: shares_blocks,
        };
        match request.admission.write_held(change, hold).await {
            Err(Failure::Metadata(MetadataError::SourceChanged)) => continue,
            result => result?,
        }
        let checksum = stored.filter(|_| chosen.is_some());
        let result = CopyPartResult {
            // Metadata's reply does not include the modification time.
            modified_ms: runtime::unix_ms(),
            etag: &etag,
            checksum: checksum.and_then(|stored| Checksum::from_base64(algorithm, &stored.value)),
        };
        let mut response = response::xml(result.to_xml());
        source.set_version(&mut response);
        encryption::set_headers(&mut response, cipher.map(|one| &one.headers));
        return Ok(response);
    }
    Err(ReadFailure::Gone.into())
}

/// Whether the part can refer to the blocks of the source: it needs all of them, and their digests
/// must be known.
fn shares_blocks(source: &Source, range: &Range<u64>, algorithm: Algorithm) -> bool {
    let object = &source.object;
    let is_single_part = matches!(object.content, Content::Blocks(_)) && !object.etag.contains('-');
    let checksum = object.checksum.as_ref();
    is_single_part
        && *range == (0..object.size)
        && checksum.is_some_and(|stored| stored.algorithm == algorithm.name() && !stored.composite)
}

/// Creates a part that refers to the blocks of the source.
fn share_blocks(source: &Source) -> (Part, Hold) {
    let object = &source.object;
    let part = Part {
        size: object.size,
        etag: object.etag.clone(),
        checksum: object.checksum.clone(),
        modified_ms: 0,
        salt: None,
        blocks: blocks_of(object.content.clone()),
    };
    (part, Hold::default())
}

/// Creates a part with blocks of its own, and the hold that pins them until the part is committed
/// to metadata.
async fn make_part(
    request: &Request<'_>,
    source: &Source,
    range: Range<u64>,
    algorithm: Algorithm,
    cipher: Option<&Cipher>,
) -> Result<(Part, Hold), ReadFailure> {
    let (placed, summary) = copy_range(request, source, range, algorithm, false, cipher).await?;
    Ok((new_part(&summary, placed.content, cipher)?, placed.hold))
}
