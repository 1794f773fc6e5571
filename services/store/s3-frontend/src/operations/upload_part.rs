//! UploadPart: stores the body of a request as one part of an upload. Replaces a part with the same
//! number.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_UploadPart.html>

use super::algorithm_of;
use super::object_data::{
    DEFAULT_ALGORITHM, check_size, receive, stored_checksum, upload_response,
};
use crate::parameters::Parameters;
use crate::request::Request;
use object_http::encryption::{self, Cipher};
use object_http::response::Response;
use protocol::metadata::request::{GetUpload, PutPart};
use protocol::metadata::{Content, Part, Upload};
use s3_wire::body::BodySummary;
use s3_wire::checksum::{Algorithm, Expected};
use s3_wire::encryption::CustomerKey;
use s3_wire::error::{ErrorCode, S3Error};

/// The parameters of UploadPart.
#[derive(Debug)]
pub(super) struct Input<'a> {
    upload_id: &'a str,
    number: u16,
    digests: Expected,
    customer_key: Option<CustomerKey>,
}

impl<'a> Input<'a> {
    pub(super) fn parse(parameters: Parameters<'a>) -> Result<Self, S3Error> {
        Ok(Self {
            upload_id: parameters.upload_id(),
            number: parameters.part_number()?,
            digests: parameters.digests()?,
            customer_key: parameters.customer_key()?,
        })
    }
}

/// Handles an UploadPart request.
pub(super) async fn upload_part(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let admission = request.admission.clone();
    let worker = request.worker.clone();
    let bucket = admission.bucket()?.clone();
    let input = Input::parse(request.parameters)?;
    let upload = find_upload(request, input.upload_id).await?;
    let cipher = encryption::for_part(input.customer_key.as_ref(), &upload)?;
    let algorithm = upload_algorithm(&upload);
    check_algorithm(algorithm, input.digests.algorithm())?;

    let body = request.upload(input.digests, algorithm.unwrap_or(DEFAULT_ALGORITHM))?;
    check_size(body.length())?;
    let (placed, summary) = receive(&worker, &bucket, body, false, cipher.as_ref()).await?;

    let part = new_part(&summary, placed.content, cipher.as_ref())?;
    let (etag, checksum) = (part.etag.clone(), part.checksum.clone());
    let change = PutPart {
        bucket: bucket.id,
        key: upload.key,
        upload: upload.upload,
        number: input.number,
        part,
        copied: false,
    };
    admission.write_held(change, placed.hold).await?;
    let mut response = upload_response(&etag, checksum.as_ref());
    encryption::set_headers(&mut response, cipher.as_ref().map(|one| &one.headers));
    Ok(response)
}

/// Finds the upload with this id for the request's key.
///
/// # Errors
/// `NoSuchUpload`.
pub(super) async fn find_upload(request: &Request<'_>, id: &str) -> Result<Upload, S3Error> {
    let admission = &request.admission;
    let operation = GetUpload {
        bucket: admission.bucket()?.id,
        key: request.key().to_owned(),
        upload: id.to_owned(),
    };
    Ok(admission.read(operation).await?)
}

/// The checksum algorithm that the upload prescribes for its parts.
pub(super) fn upload_algorithm(upload: &Upload) -> Option<Algorithm> {
    Some(algorithm_of(upload.checksum.as_ref()?)?.0)
}

/// A new part with this content.
pub(super) fn new_part(
    summary: &BodySummary,
    content: Content,
    cipher: Option<&Cipher>,
) -> Result<Part, S3Error> {
    Ok(Part {
        size: summary.bytes,
        etag: encryption::etag(&summary.md5, cipher),
        checksum: summary.checksum.as_ref().map(stored_checksum),
        modified_ms: 0, // set by metadata
        salt: cipher.map(|cipher| cipher.stream.salt),
        blocks: blocks_of(content),
    })
}

/// The blocks of a part. Parts are never inlined.
pub(super) fn blocks_of(content: Content) -> Vec<protocol::block::BlockRef> {
    match content {
        Content::Blocks(blocks) => blocks,
        Content::Inline(_) | Content::Parts { .. } | Content::Remote(_) => Vec::new(),
    }
}

/// Checks that the part has the checksum algorithm of the upload; otherwise the parts could not be
/// combined.
fn check_algorithm(upload: Option<Algorithm>, part: Option<Algorithm>) -> Result<(), S3Error> {
    match (upload, part) {
        (Some(expected), Some(actual)) if expected != actual => {
            let message = format!(
                "Checksum Type mismatch occurred, expected checksum Type: {}, actual checksum \
                 Type: {}",
                expected.name().to_lowercase(),
                actual.name().to_lowercase()
            );
            Err(S3Error::with(ErrorCode::InvalidRequest, message))
        }
        _ => Ok(()),
    }
}
