//! Receives the body of a request: decodes it, counts its bytes, verifies all digests that the
//! client sent, and limits the time that it may take.

use super::lane::Lane;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use object_http::budget::Budget;
use object_http::limits::{BODY_BYTES_PER_S_MIN, BODY_STALL, DRAIN, DRAIN_BYTES_MAX};
use s3_wire::aws_chunked::{Decoder, decoded_content_length};
use s3_wire::body::{BodyChecks, BodySummary};
use s3_wire::checksum::{Algorithm, Checksum, Expected};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::{Headers, single};
use s3_wire::sigv4::{PayloadHash, Verified};
use std::time::{Duration, Instant};

/// A body that is being received. The first [`Upload::next`] reads it and sends "100 Continue", if
/// the client waits for that.
pub(crate) struct Upload<'a> {
    body: &'a mut Incoming,
    /// This and `checks` are boxed, because an upload moves through several futures.
    decoder: Option<Box<Decoder>>,
    /// The checksum behind the data.
    trailer: Option<Checksum>,
    checks: Box<BodyChecks>,
    lane: Lane<'a>,
    /// The announced number of decoded bytes.
    length: u64,
    /// Received and not yet decoded.
    undecoded: Bytes,
    pace: Pace,
}

impl<'a> Upload<'a> {
    /// Reads the length of the body from the headers. `digests` are those that the client
    /// announced, `default` is the checksum to compute if the client chose none.
    ///
    /// # Errors
    /// `MissingContentLength`, `MalformedTrailerError`, and `InvalidRequest` or `InvalidArgument`
    /// for headers that contradict each other.
    pub(crate) fn new(
        body: &'a mut Incoming,
        budget: &'a Budget,
        headers: &dyn Headers,
        verified: &Verified,
        digests: Expected,
        default: Option<Algorithm>,
    ) -> Result<Self, S3Error> {
        let length = match verified.payload {
            PayloadHash::Streaming { .. } => decoded_content_length(headers)?,
            _ => content_length(headers)?.ok_or(ErrorCode::MissingContentLength)?,
        };
        Self::of_length(body, budget, headers, verified, digests, default, length)
    }

    /// The same for a body that is a document. A request without a body needs no `Content-Length`.
    pub(crate) fn document(
        body: &'a mut Incoming,
        budget: &'a Budget,
        headers: &dyn Headers,
        verified: &Verified,
        digests: Expected,
    ) -> Result<Self, S3Error> {
        if body.is_end_stream() && content_length(headers)?.is_none() {
            return Self::of_length(body, budget, headers, verified, digests, None, 0);
        }
        Self::new(body, budget, headers, verified, digests, None)
    }

    fn of_length(
        body: &'a mut Incoming,
        budget: &'a Budget,
        headers: &dyn Headers,
        verified: &Verified,
        digests: Expected,
        default: Option<Algorithm>,
        length: u64,
    ) -> Result<Self, S3Error> {
        let payload = verified.payload;
        let trailer_comes = matches!(payload, PayloadHash::Streaming { trailer: true, .. });
        if digests.trailer.is_some() && !trailer_comes {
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
            pace: Pace::default(),
        })
    }

    /// The number of decoded bytes.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// The next decoded bytes; `None` at the end. [`Upload::finish`] compares the digests.
    ///
    /// # Errors
    /// `RequestTimeout`, `IncompleteBody`, and those of the [`Decoder`].
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        loop {
            let piece = match &mut self.decoder {
                Some(decoder) => decoder.decode(&mut self.undecoded)?,
                None => Some(std::mem::take(&mut self.undecoded)).filter(|rest| !rest.is_empty()),
            };
            if let Some(piece) = piece {
                self.checks.update_except_md5(&piece);
                self.lane.update(&piece).await;
                if self.checks.bytes() > self.length {
                    return Err(ErrorCode::IncompleteBody.into());
                }
                return Ok(Some(piece));
            }
            match self.pace.next_frame(self.body).await? {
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

    /// Compares length and digests after the last byte.
    ///
    /// # Errors
    /// `IncompleteBody` and those of [`Decoder::finish`] and [`BodyChecks::finish`].
    pub(crate) async fn finish(mut self) -> Result<BodySummary, S3Error> {
        self.end()?;
        self.checks.set_md5(self.lane.finish().await);
        self.checks.finish(self.trailer)
    }

    /// Reads the whole body: a document of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// `MaxMessageLengthExceeded`, and as [`Upload::finish`].
    pub(crate) async fn collect(mut self, bytes_max: usize) -> Result<Vec<u8>, S3Error> {
        if self.length > bytes_max as u64 {
            return Err(S3Error::new(ErrorCode::MaxMessageLengthExceeded)
                .and("MaxMessageLengthBytes", bytes_max.to_string()));
        }
        let mut document = Vec::new();
        while let Some(piece) = self.next().await? {
            document.extend_from_slice(&piece);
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

/// Enforces a minimum speed of the client. Only the time counts in which this process waits for it.
#[derive(Default)]
pub(super) struct Pace {
    waited: Duration,
    bytes: u64,
}

impl Pace {
    pub(super) async fn next_frame(
        &mut self,
        body: &mut Incoming,
    ) -> Result<Option<Bytes>, S3Error> {
        while !body.is_end_stream() {
            let earned = Duration::from_secs(self.bytes / BODY_BYTES_PER_S_MIN);
            let patience = (BODY_STALL + earned)
                .saturating_sub(self.waited)
                .min(BODY_STALL);
            let began = Instant::now();
            let frame = tokio::time::timeout(patience, body.frame()).await;
            self.waited += began.elapsed();
            match frame {
                Err(_) => return Err(ErrorCode::RequestTimeout.into()),
                Ok(None) => return Ok(None),
                Ok(Some(Err(_))) => return Err(ErrorCode::IncompleteBody.into()),
                Ok(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => {
                        self.bytes += data.len() as u64;
                        return Ok(Some(data));
                    }
                    // Trailers of HTTP itself; S3 uses only those of aws-chunked.
                    Err(_) => continue,
                },
            }
        }
        Ok(None)
    }
}

/// Discards the rest of a body after an error, if it is short. Returns whether the connection can
/// continue.
pub(crate) async fn drain(body: &mut Incoming) -> bool {
    if body.is_end_stream() {
        return true;
    }
    if body
        .size_hint()
        .upper()
        .is_none_or(|left| left > DRAIN_BYTES_MAX)
    {
        return false;
    }
    let mut pace = Pace::default();
    let drained = async {
        loop {
            match pace.next_frame(body).await {
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    };
    tokio::time::timeout(DRAIN, drained).await.unwrap_or(false)
}
