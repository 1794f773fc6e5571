//! The response to a request for an object: validators, conditions, range and bytes.
//!
//! The bytes of block files never enter this process: each block is opened as a descriptor, and the
//! kernel sends it. The next block is opened while one is being sent. The first is opened before
//! the response begins, so a damaged or missing first block yields an S3 error. If a later block
//! fails, the only option is to close the connection.

use crate::admission::Admission;
use crate::blocks::{Extent, OpenBlock, ReadFailure, Reader, for_each_chunk};
use crate::body::file_range::{FileRange, Placeholders};
use crate::encryption::{DecryptingReader, StreamKey, unlock};
use crate::response::{self, Chunk, Response, ResponseBody};
use crate::version_id;
use bytes::{Buf, Bytes};
use http::StatusCode;
use protocol::metadata::{ACCESS_LIST, Bucket, Content, Object};
use s3_wire::conditions::{Outcome, ReadConditions, failed};
use s3_wire::dates::http_date;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::metadata_value;
use s3_wire::range::{ByteRange, RangeSpec};
use std::io;
use std::ops::Range;
use std::rc::Rc;
use tokio::sync::mpsc;

/// The part of an object that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedPart {
    /// The whole object.
    All,
    /// A range of bytes.
    Range(RangeSpec),
    /// The part with this number.
    Part(u16),
}

/// The selected bytes.
pub struct Selection {
    /// The byte range; the end is exclusive.
    pub range: Range<u64>,
    /// The `Content-Range` header of a 206 response.
    pub content_range: Option<String>,
    /// The number of parts, if the request asks for one part of a multipart object.
    pub parts_count: Option<usize>,
}

/// Evaluates the conditions and resolves the range. The inner error is a "304 Not Modified".
///
/// # Errors
/// `PreconditionFailed`, `InvalidRange`, `InvalidPartNumber`.
pub fn begin(
    conditions: &ReadConditions<'_>,
    bucket: &Bucket,
    object: &Object,
    wanted: &RequestedPart,
) -> Result<Result<Selection, Response>, S3Error> {
    match conditions.evaluate(&object.etag, object.modified_ms / 1000) {
        Outcome::Proceed => {}
        Outcome::PreconditionFailed(header) => return Err(failed(header)),
        Outcome::NotModified => return Ok(Err(not_modified(bucket, object))),
    }
    let selection = match wanted {
        RequestedPart::Range(range) if conditions.allow_range(&object.etag) => {
            let range = range.resolve(object.size)?;
            Selection {
                range: range.first..range.last.saturating_add(1),
                content_range: Some(range.content_range(object.size)),
                parts_count: None,
            }
        }
        RequestedPart::All | RequestedPart::Range(_) => Selection {
            range: 0..object.size,
            content_range: None,
            parts_count: None,
        },
        RequestedPart::Part(number) => part(object, *number)?,
    };
    Ok(Ok(selection))
}

/// Selects one part. An object from a single PUT counts as part 1.
fn part(object: &Object, number: u16) -> Result<Selection, S3Error> {
    let whole = [(1, object.size)];
    let (parts, parts_count) = match &object.content {
        Content::Parts { parts, .. } => (parts.as_slice(), Some(parts.len())),
        Content::Inline(_) | Content::Blocks(_) | Content::Remote(_) => (whole.as_slice(), None),
    };
    let mut start = 0_u64;
    for (one, size) in parts {
        let range = start..start.saturating_add(*size);
        if *one == number {
            let content_range = range.end.checked_sub(1).filter(|last| *last >= range.start);
            let content_range = content_range.map(|last| {
                ByteRange {
                    first: range.start,
                    last,
                }
                .content_range(object.size)
            });
            return Ok(Selection {
                range,
                content_range,
                parts_count,
            });
        }
        start = range.end;
    }
    Err(S3Error::new(ErrorCode::InvalidPartNumber)
        .and("PartNumberRequested", number.to_string())
        .and("ActualPartCount", parts.len().to_string()))
}

/// `ETag` and `Last-Modified`.
pub fn set_validators(response: &mut Response, object: &Object) {
    response::set(response, "etag", &s3_wire::conditions::quoted(&object.etag));
    let modified = http_date(object.modified_ms / 1000);
    response::set(response, "last-modified", &modified);
}

/// Sets a header that was stored with the object.
pub fn set_stored_header(response: &mut Response, name: &str, value: &str) {
    if name == ACCESS_LIST {
        return;
    }
    let value = match name.starts_with("x-amz-meta-") {
        true => metadata_value(value),
        false => value.into(),
    };
    let name = http::HeaderName::from_bytes(name.as_bytes());
    let value = http::HeaderValue::from_bytes(value.as_bytes());
    // The name and value came from upload headers, so they are valid.
    if let (Ok(name), Ok(value)) = (name, value) {
        response.headers_mut().insert(name, value);
    }
}

fn not_modified(bucket: &Bucket, object: &Object) -> Response {
    let mut response = response::empty(StatusCode::NOT_MODIFIED);
    set_validators(&mut response, object);
    version_id::set(&mut response, bucket, object.version);
    for (name, value) in &object.headers {
        // The headers that a cache needs to refresh its entry (RFC 9110, 15.4.5).
        if matches!(name.as_str(), "cache-control" | "expires") {
            set_stored_header(&mut response, name, value);
        }
    }
    response
}

/// The selected bytes as a body; `stream` is the key of an encrypted object. Takes inline bytes out
/// of `object`.
///
/// # Errors
/// [`ReadFailure::Gone`]: the object was replaced meanwhile, ask metadata again.
pub async fn body(
    admission: &Rc<Admission>,
    object: &mut Object,
    range: Range<u64>,
    stream: Option<&StreamKey>,
) -> Result<ResponseBody, ReadFailure> {
    if range.is_empty() {
        return Ok(ResponseBody::empty());
    }
    let bucket = admission.bucket()?.id;
    let length = range.end - range.start;
    let chunks = match (stream, &mut object.content) {
        (Some(stream), content) => {
            let whole = (&*content, object.size);
            let reader = DecryptingReader::new(admission, bucket, whole, range, stream);
            Chunks::Decrypted(Box::new(reader))
        }
        (None, Content::Inline(bytes)) => {
            let mut bytes = Bytes::from(std::mem::take(bytes));
            bytes.truncate(range.end as usize);
            bytes.advance(bytes.len().min(range.start as usize));
            return Ok(ResponseBody::of(Chunk::Bytes(bytes)));
        }
        (None, Content::Remote(key)) => {
            let name = (key.clone(), object.etag.clone());
            let body = Box::pin(crate::read_through::body(admission, name, range)).await?;
            return body.ok_or(ReadFailure::Gone);
        }
        (None, content) => Chunks::Stored(
            Reader::new(admission, bucket, content, range),
            admission.worker().placeholders.clone(),
        ),
    };
    Box::pin(stream_of(admission, chunks, length)).await
}

/// The whole content of an object in memory.
///
/// # Errors
/// `EntityTooLarge` if it has more than `bytes_max` bytes, and any error from reading its blocks.
pub async fn content(
    admission: &Rc<Admission>,
    object: &Object,
    bytes_max: usize,
) -> Result<Vec<u8>, S3Error> {
    if object.size > bytes_max as u64 {
        return Err(ErrorCode::EntityTooLarge.into());
    }
    let (bucket, all) = (admission.bucket()?.id, 0..object.size);
    let mut bytes = Vec::with_capacity(object.size as usize);
    match (unlock(None, object)?.stream, &object.content) {
        (Some(stream), content) => {
            let whole = (content, object.size);
            let mut reader = DecryptingReader::new(admission, bucket, whole, all, &stream);
            while let Some(data) = reader.next().await? {
                bytes.extend_from_slice(&data);
            }
        }
        (None, Content::Inline(inline)) => bytes.extend_from_slice(inline),
        (None, content) => {
            let append = async |data: &[u8]| {
                bytes.extend_from_slice(data);
                Ok(())
            };
            for_each_chunk(Reader::new(admission, bucket, content, all), append).await?;
        }
    }
    Ok(bytes)
}

/// The source of a body's chunks.
enum Chunks {
    /// Blocks as they are stored. The kernel sends block files directly.
    Stored(Reader, Rc<Placeholders>),
    /// Bytes that are decrypted in this process.
    Decrypted(Box<DecryptingReader>),
}

impl Chunks {
    fn kib(&self) -> u32 {
        match self {
            Self::Stored(reader, _) => reader.kib(),
            Self::Decrypted(reader) => reader.kib(),
        }
    }

    async fn next(&mut self) -> Result<Option<Chunk>, ReadFailure> {
        match self {
            Self::Stored(reader, placeholders) => next_chunk(reader, placeholders).await,
            Self::Decrypted(reader) => Ok(reader.next().await?.map(Chunk::Bytes)),
        }
    }
}

/// A body of `length` bytes from `chunks`. The first chunk is loaded before the response begins;
/// each further one is loaded while the previous one is sent.
async fn stream_of(
    admission: &Admission,
    mut chunks: Chunks,
    length: u64,
) -> Result<ResponseBody, ReadFailure> {
    let share = admission.worker().budget.take(chunks.kib()).await?;
    let first = chunks.next().await?;
    let first = first.ok_or(ReadFailure::Error(ErrorCode::InternalError.into()))?;
    if first.remaining() as u64 == length {
        return Ok(ResponseBody::of(first).with_share(share));
    }
    let (sender, rest) = mpsc::channel(1);
    tokio::task::spawn_local(async move {
        // Read ahead by one chunk: wait for space in the channel, then load the next one.
        while let Ok(permit) = sender.reserve().await {
            match chunks.next().await {
                Ok(None) => break,
                Ok(Some(chunk)) => permit.send(Ok(chunk)),
                Err(failure) => {
                    runtime::warn!("response aborted: {}", S3Error::from(failure));
                    permit.send(Err(io::ErrorKind::Other.into()));
                    break;
                }
            }
        }
    });
    Ok(ResponseBody::stream(first, rest, length).with_share(share))
}

async fn next_chunk(
    reader: &mut Reader,
    placeholders: &Rc<Placeholders>,
) -> Result<Option<Chunk>, ReadFailure> {
    let Some((Extent { from, to, block }, open)) = reader.next().await? else {
        return Ok(None);
    };
    match open {
        OpenBlock::Bytes(bytes) if to as usize <= bytes.len() => {
            Ok(Some(Chunk::Bytes(bytes.slice(from as usize..to as usize))))
        }
        OpenBlock::Bytes(_) => Err(ReadFailure::Error(ErrorCode::InternalError.into())),
        // There are enough slots for the files of all connections, so this fails only if the limits
        // are wrong.
        OpenBlock::File(file) => {
            let replacement = reader.source(block);
            FileRange::new(placeholders, file, (from, to), replacement)
                .map(|range| Some(Chunk::File(range)))
                .ok_or(ReadFailure::Error(ErrorCode::SlowDown.into()))
        }
    }
}
