//! The common part of PutObject, CopyObject and the multipart operations: checksums, and writing a
//! request body to blocks.

use super::copy_source::Source;
use crate::body::incoming::Upload;
use crate::request::Request;
use object_http::blocks::{ReadFailure, Reader, StoredData, copy_into};
use object_http::encryption::{self, Cipher, DecryptingReader, ObjectWriter};
use object_http::limits::{PUT_BYTES_MAX, UPLOAD_KIB};
use object_http::response::{self, Response};
use object_http::worker::Worker;
use protocol::metadata::{Attributes, Bucket, Checksum as StoredChecksum, Content, NewObject};
use s3_wire::body::{BodyChecks, BodySummary};
use s3_wire::checksum::{Algorithm, Checksum, Expected};
use s3_wire::conditions::quoted;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::sigv4::PayloadHash;
use std::ops::Range;
use std::rc::Rc;

/// The checksum to compute if the client chose none, as with AWS.
pub(super) const DEFAULT_ALGORITHM: Algorithm = Algorithm::Crc64Nvme;

/// Converts an object's or part's checksum to the form that metadata stores.
pub(super) fn stored_checksum(checksum: &Checksum) -> StoredChecksum {
    StoredChecksum {
        algorithm: checksum.algorithm().name().to_owned(),
        composite: false,
        value: checksum.to_base64(),
    }
}

/// Adds the headers for the checksum of an object to a response.
pub(super) fn set_checksum(response: &mut Response, checksum: Option<&StoredChecksum>) {
    let Some(checksum) = checksum else { return };
    if let Some(algorithm) = Algorithm::from_name(&checksum.algorithm) {
        response::set(response, algorithm.header(), &checksum.value);
        let kind = super::type_of(checksum.composite);
        response::set(response, "x-amz-checksum-type", kind.name());
    }
}

/// The response to an upload, with the entity tag and the checksum.
pub(super) fn upload_response(etag: &str, checksum: Option<&StoredChecksum>) -> Response {
    let mut response = response::empty(http::StatusCode::OK);
    response::set(&mut response, "etag", &quoted(etag));
    set_checksum(&mut response, checksum);
    response
}

/// A new object with this content. Headers and attributes are still empty.
pub(super) fn new_object(
    summary: &BodySummary,
    content: Content,
    cipher: Option<&Cipher>,
) -> NewObject {
    NewObject {
        size: summary.bytes,
        etag: encryption::etag(&summary.md5, cipher),
        headers: Vec::new(),
        checksum: summary.checksum.as_ref().map(stored_checksum),
        attributes: Attributes::default(),
        encryption: cipher.map(Cipher::row),
        content,
    }
}

/// Checks that an object or part is not too large for one request.
///
/// # Errors
/// `EntityTooLarge` with both sizes.
pub(super) fn check_size(bytes: u64) -> Result<(), S3Error> {
    if bytes <= PUT_BYTES_MAX {
        return Ok(());
    }
    Err(S3Error::new(ErrorCode::EntityTooLarge)
        .and("ProposedSize", bytes.to_string())
        .and("MaxSizeAllowed", PUT_BYTES_MAX.to_string()))
}

/// Receives a body and stores it, block by block. When this returns, all bytes are on disk and all
/// digests are verified, but nothing is visible yet. If the future is dropped, nothing remains.
///
/// # Errors
/// The errors of [`Upload`] and [`ObjectWriter`].
pub(super) async fn receive(
    worker: &Rc<Worker>,
    bucket: &Bucket,
    mut upload: Upload<'_>,
    may_inline: bool,
    cipher: Option<&Cipher>,
) -> Result<(StoredData, BodySummary), S3Error> {
    let _share = worker.budget.take(UPLOAD_KIB).await?;
    let stream = cipher.map(|cipher| &cipher.stream);
    let length = upload.length();
    let mut writer = ObjectWriter::new(worker, bucket.hash_key, length, may_inline, stream)?;
    while let Some(data) = upload.next().await? {
        writer.write(&data).await?;
    }
    // Finish the disk write first: meanwhile, other uploads can hash this upload's backlog along
    // with their own.
    let placed = writer.finish().await?;
    Ok((placed, upload.finish().await?))
}

/// Stores the bytes `range` of the source in the request's bucket, in the same way that [`receive`]
/// stores a body.
///
/// # Errors
/// [`ReadFailure`]: the source may be gone.
pub(super) async fn copy_range(
    request: &Request<'_>,
    source: &Source,
    range: Range<u64>,
    algorithm: Algorithm,
    may_inline: bool,
    cipher: Option<&Cipher>,
) -> Result<(StoredData, BodySummary), ReadFailure> {
    let key = request.admission.bucket()?.hash_key;
    let _share = request.worker.budget.take(UPLOAD_KIB).await?;
    let mut checks = BodyChecks::new(Expected::default(), PayloadHash::Unsigned, Some(algorithm));
    let length = range.end - range.start;
    let stream = cipher.map(|cipher| &cipher.stream);
    let mut writer = ObjectWriter::new(request.worker, key, length, may_inline, stream)?;
    copy_bytes(request, source, range, &mut writer, &mut checks).await?;
    let summary = checks.finish(None)?;
    Ok((writer.finish().await?, summary))
}

/// Copies the bytes `range` of the source into `writer` and updates the digests. Decrypts them if
/// necessary.
async fn copy_bytes(
    request: &Request<'_>,
    source: &Source,
    range: Range<u64>,
    writer: &mut ObjectWriter,
    checks: &mut BodyChecks,
) -> Result<(), ReadFailure> {
    let (admission, object) = (&request.admission, &source.object);
    let bucket = source.bucket.id;
    if let Some(stream) = &source.stream {
        let whole = (&object.content, object.size);
        let mut reader = DecryptingReader::new(admission, bucket, whole, range, stream);
        let _share = request.worker.budget.take(reader.kib()).await?;
        while let Some(data) = reader.next().await? {
            checks.update(&data);
            writer.write(&data).await?;
            // Nothing in this loop waits, so it must yield explicitly to let other connections run.
            tokio::task::yield_now().await;
        }
        return Ok(());
    }
    if let Content::Inline(bytes) = &object.content {
        let wanted = range.start as usize..range.end as usize; // at most 8 KiB
        let bytes = bytes.get(wanted).unwrap_or_default();
        checks.update(bytes);
        return writer.write(bytes).await.map_err(ReadFailure::Error);
    }
    let reader = Reader::new(admission, bucket, &object.content, range);
    copy_into(reader, writer, checks).await
}
