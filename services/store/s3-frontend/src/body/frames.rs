//! The bytes of a request's body as they arrive, with timeouts.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use object_http::limits::{BODY_BYTES_PER_S_MIN, BODY_TIMEOUT, DRAIN_BYTES_MAX, DRAIN_TIMEOUT};
use s3_wire::error::{ErrorCode, S3Error};
use std::time::{Duration, Instant};

/// The body of a request. Enforces a minimum transfer rate, counting only the time that this
/// process spends waiting for the client.
pub(crate) struct Frames {
    body: Incoming,
    /// hyper's `is_end_stream` never becomes true for a body with `Transfer-Encoding: chunked`.
    has_ended: bool,
    waited: Duration,
    bytes: u64,
}

impl Frames {
    pub(crate) fn new(body: Incoming) -> Self {
        Self {
            has_ended: body.is_end_stream(),
            body,
            waited: Duration::ZERO,
            bytes: 0,
        }
    }

    /// Whether all bytes have been read.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The number of bytes that have not been read, if the request has a `Content-Length`.
    pub(crate) fn bytes_left(&self) -> Option<u64> {
        self.body.size_hint().upper()
    }

    /// The next bytes; `None` at the end. The first call sends "100 Continue", if the client
    /// expects it.
    ///
    /// # Errors
    /// `RequestTimeout`, `IncompleteBody`.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        while !self.has_ended {
            let extra_time = Duration::from_secs(self.bytes / BODY_BYTES_PER_S_MIN);
            let time_left = (BODY_TIMEOUT + extra_time)
                .saturating_sub(self.waited)
                .min(BODY_TIMEOUT);
            let started_at = Instant::now();
            let frame = tokio::time::timeout(time_left, self.body.frame()).await;
            self.waited += started_at.elapsed();
            match frame {
                Err(_) => return Err(ErrorCode::RequestTimeout.into()),
                Ok(None) => self.has_ended = true,
                Ok(Some(Err(_))) => return Err(ErrorCode::IncompleteBody.into()),
                Ok(Some(Ok(frame))) => {
                    // Skips HTTP trailers; S3 uses only aws-chunked trailers.
                    if let Ok(data) = frame.into_data() {
                        self.bytes += data.len() as u64;
                        self.has_ended = self.body.is_end_stream();
                        return Ok(Some(data));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Reads a whole body that has no encoding and no digests.
    ///
    /// # Errors
    /// `MaxMessageLengthExceeded`, and the errors of [`Frames::next`].
    pub(crate) async fn collect(&mut self, bytes_max: usize) -> Result<Vec<u8>, S3Error> {
        let mut all = Vec::new();
        loop {
            let announced = self.bytes.saturating_add(self.bytes_left().unwrap_or(0));
            if announced > bytes_max as u64 {
                return Err(ErrorCode::MaxMessageLengthExceeded.into());
            }
            match self.next().await? {
                Some(data) => all.extend_from_slice(&data),
                None => return Ok(all),
            }
        }
    }

    /// Drains a short remaining body after an error. Returns whether the connection can be reused.
    pub(crate) async fn drain(&mut self) -> bool {
        if self.bytes_left().is_none_or(|left| left > DRAIN_BYTES_MAX) {
            return false;
        }
        let drained = async { while let Ok(Some(_)) = self.next().await {} };
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
        self.has_ended
    }
}
