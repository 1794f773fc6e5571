//! Reads the bytes of an object, and resumes after a broken connection.

use crate::source::{Source, check_etag, text};
use crate::{Failure, Result};
use http::Method;
use hyper::body::{Bytes, Incoming};
use s3_client::streaming::{Request, Store, refusal};
use std::ops::Range;
use std::rc::Rc;

/// The maximum number of consecutive attempts that receive no data.
const ATTEMPTS_MAX: u32 = 3;

/// A range of an object with a known ETag.
pub struct Download {
    store: Rc<Store>,
    request: Request,
    etag: String,
    /// The byte range not yet returned to the caller.
    range: Range<u64>,
    /// Bytes at the start of `range` that have already arrived.
    buffered: Bytes,
    body: Option<Incoming>,
}

impl Download {
    /// Does not connect until the first read. `version` is the version ID in the old store.
    pub fn new(
        source: &Source,
        key: &str,
        version: Option<&str>,
        etag: &str,
        range: Range<u64>,
    ) -> Self {
        Self {
            store: source.store.clone(),
            request: source.request(Method::GET, key, version),
            etag: etag.into(),
            range,
            buffered: Bytes::new(),
            body: None,
        }
    }

    /// The next bytes, at most `bytes_max`. Empty at the end of the range.
    pub async fn read(&mut self, bytes_max: u64) -> Result<Bytes> {
        let mut attempts = 0;
        while self.buffered.is_empty() && !self.range.is_empty() {
            let mut body = match self.body.take() {
                Some(body) => body,
                None => self.open().await?,
            };
            attempts += 1;
            match self.store.next_bytes(&mut body).await {
                Ok(Some(bytes)) => (self.buffered, self.body) = (bytes, Some(body)),
                _ if attempts < ATTEMPTS_MAX => {}
                Ok(None) => return Err(Failure("it is shorter than its listed size".into())),
                Err(error) => return Err(error),
            }
        }
        let wanted = bytes_max.min(self.range.end.saturating_sub(self.range.start));
        let length = wanted.min(self.buffered.len() as u64);
        self.range.start += length;
        Ok(self.buffered.split_to(length as usize))
    }

    async fn open(&self) -> Result<Incoming> {
        let range = format!("{}-{}", self.range.start, self.range.end - 1);
        let request = self
            .request
            .clone()
            .header("range", format!("bytes={range}"));
        let response = self.store.send(&request).await?;
        if !response.status().is_success() {
            return Err(refusal(&self.store.collect(response).await?));
        }
        check_etag(response.headers(), &self.etag)?;
        let is_requested = match text(response.headers(), "content-range") {
            Some(sent) => sent.starts_with(&format!("bytes {range}/")),
            None => self.range.start == 0,
        };
        match is_requested {
            true => Ok(response.into_body()),
            false => Err(Failure(
                "the store has sent another range than the requested one".into(),
            )),
        }
    }
}
