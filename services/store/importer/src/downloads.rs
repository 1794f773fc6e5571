//! Keeps downloads paused between a frontend's calls, so that one response to a client needs only
//! one request to the old store. A call that finds no paused download starts a new one at its
//! offset.

use bucket_import::{Download, Source};
use protocol::import::READ_BYTES_MAX;
use protocol::metadata::BucketId;
use s3_client::Result;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;

/// The maximum number of paused downloads. Beyond that, the oldest is dropped.
const PAUSED_MAX: usize = 16;

/// An object: bucket, key and ETag.
type Name<'a> = (BucketId, &'a str, &'a str);

/// The object and the remaining range of a download.
type Position = (BucketId, String, String, Range<u64>);

#[derive(Default)]
pub(crate) struct Downloads(RefCell<VecDeque<(Position, Download)>>);

impl Downloads {
    /// The first bytes of `range`, from a new download.
    pub(crate) async fn start(
        &self,
        source: &Source,
        (bucket, key, etag): Name<'_>,
        range: &Range<u64>,
    ) -> Result<Vec<u8>> {
        let download = Download::new(source, key, None, etag, range.clone());
        self.read((bucket, key.into(), etag.into(), range.clone()), download)
            .await
    }

    /// The first bytes of `range`, if a download has paused there.
    pub(crate) async fn resume(
        &self,
        (bucket, key, etag): Name<'_>,
        range: &Range<u64>,
    ) -> Option<Result<Vec<u8>>> {
        let wanted = (bucket, key.into(), etag.into(), range.clone());
        let index = self
            .0
            .borrow()
            .iter()
            .position(|(position, _)| *position == wanted)?;
        let (position, download) = self.0.borrow_mut().remove(index)?;
        Some(self.read(position, download).await)
    }

    async fn read(&self, mut position: Position, mut download: Download) -> Result<Vec<u8>> {
        let (mut bytes, range) = (Vec::new(), &mut position.3);
        while bytes.len() < READ_BYTES_MAX && !range.is_empty() {
            let more = download.read((READ_BYTES_MAX - bytes.len()) as u64).await?;
            range.start += more.len() as u64;
            bytes.extend_from_slice(&more);
        }
        if !range.is_empty() {
            let mut paused = self.0.borrow_mut();
            paused.push_front((position, download));
            paused.truncate(PAUSED_MAX);
        }
        Ok(bytes)
    }
}
