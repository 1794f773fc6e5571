//! Receives the body of a request: decodes it, counts its bytes, and verifies all digests that
//! the client sent.

use super::frames::Frames;
use super::lane::Lane;
use bytes::Bytes;
use object_http::budget::Budget;
use s3_wire::aws_chunked::{Decoder, decoded_content_length};
use s3_wire::body::{BodyChecks, BodySummary};
use s3_wire::checksum::{Algorithm, Checksum, Expected};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::{Headers, single};
use s3_wire::sigv4::{PayloadHash, Verified};

/// A body that is being received. The first [`Upload::next`] sends "100 Continue" if the client
/// expects it.
pub(crate) struct Upload<'a> {
    body: &'a mut Frames,
    /// `decoder` and `checks` are boxed, because an upload moves through several futures.
    decoder: Option<Box<Decoder>>,
    /// The checksum that follows the data.
    trailer: Option<Checksum>,
    checks: Box<BodyChecks>,
    lane: Lane<'a>,
    /// The announced number of decoded bytes.
    length: u64,
    /// Bytes that are not decoded yet.
    undecoded: Bytes,
}

impl<'a> Upload<'a> {
    /// Reads the length of the body from the headers. `digests` are the client's declared digests.
    /// `default` is the checksum to compute if the client chose none; it is `None` if the body is a
    /// document rather than object data.
    ///
    /// # Errors
    /// `MissingContentLength`, `MalformedTrailerError`, and `InvalidRequest` or `InvalidArgument`
    /// for headers that contradict each other.
    pub(crate) fn new(
        body: &'a mut Frames,
        budget: &'a Budget,
        headers: &dyn Headers,
        verified: &Verified,
        digests: Expected,
        default: Option<Algorithm>,
    ) -> Result<Self, S3Error> {
        let length = match verified.payload {
            // A request without a document needs no `Content-Length`.
            _ if default.is_none() && body.has_ended() && content_length(headers)?.is_none() => 0,
            PayloadHash::Streaming { .. } => decoded_content_length(headers)?,
            _ => content_length(headers)?.ok_or(ErrorCode::MissingContentLength)?,
        };

        let payload = verified.payload;
        let has_trailer = matches!(payload, PayloadHash::Streaming { trailer: true, .. });
        if digests.trailer.is_some() && !has_trailer {
            // The value would follow the body, but this body has no trailer.
            return Err(ErrorCode::MalformedTrailerError.into());
        }
        let chunks = verified.chunks.clone();
        let decoder = Decoder::for_request(payload, chunks, digests.trailer, headers)?;
        Ok(Self {
            body,
            decoder: decoder.map(Box::new),
            trailer: None,
            checks: Box::new(BodyChecks::new(digests, payload, default)),
            length,
            lane: Lane::new(budget),
            undecoded: Bytes::new(),
        })
    }

    /// The number of decoded bytes.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// The next decoded bytes; `None` at the end. [`Upload::finish`] compares the digests.
    ///
    /// # Errors
    /// `RequestTimeout`, `IncompleteBody`, and the errors of the [`Decoder`].
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        loop {
            let chunk = match &mut self.decoder {
                Some(decoder) => decoder.decode(&mut self.undecoded)?,
                None => Some(std::mem::take(&mut self.undecoded)).filter(|rest| !rest.is_empty()),
            };
            if let Some(chunk) = chunk {
                self.checks.update_except_md5(&chunk);
                self.lane.update(&chunk).await;
                if self.checks.bytes() > self.length {
                    return Err(ErrorCode::IncompleteBody.into());
                }
                return Ok(Some(chunk));
            }
            match self.body.next().await? {
                Some(data) => self.undecoded = data,
                None => return self.end().map(|()| None),
            }
        }
    }

    /// Checks that the body is complete.
    fn end(&mut self) -> Result<(), S3Error> {
        if let Some(decoder) = self.decoder.take() {
            self.trailer = decoder.finish()?;
        }
        if self.checks.bytes() != self.length {
            return Err(ErrorCode::IncompleteBody.into());
        }
        Ok(())
    }

    /// Compares the digests, after [`Upload::next`] has reported the end.
    ///
    /// # Errors
    /// The errors of [`BodyChecks::finish`].
    pub(crate) async fn finish(mut self) -> Result<BodySummary, S3Error> {
        self.checks.set_md5(self.lane.finish().await);
        self.checks.finish(self.trailer)
    }

    /// Reads the whole body: a document of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// `MaxMessageLengthExceeded`, and the errors of [`Upload::next`] and [`Upload::finish`].
    pub(crate) async fn collect(mut self, bytes_max: usize) -> Result<Vec<u8>, S3Error> {
        if self.length > bytes_max as u64 {
            return Err(S3Error::new(ErrorCode::MaxMessageLengthExceeded)
                .and("MaxMessageLengthBytes", bytes_max.to_string()));
        }
        let mut document = Vec::new();
        while let Some(chunk) = self.next().await? {
            document.extend_from_slice(&chunk);
        }
        self.finish().await?;
        Ok(document)
    }
}

/// `Content-Length`. hyper enforces it, so a wrong one does not reach this code.
pub(super) fn content_length(headers: &dyn Headers) -> Result<Option<u64>, S3Error> {
    let text = single(headers, "content-length")?;
    text.map(|text| {
        text.parse()
            .map_err(|_| ErrorCode::MissingContentLength.into())
    })
    .transpose()
}
