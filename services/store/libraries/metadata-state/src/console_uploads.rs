//! Finds the expired multipart uploads of the web console, in all buckets of a shard.
//!
//! A closed tab cannot abort its upload. A lifecycle rule cannot replace this scan: only a bucket's
//! owner may add one, and it would also abort the uploads of other clients.

use super::ExpiryTime;
use super::changes::scan_range;
use super::lifecycle::ExpiredItem;
use super::rows::{self, UploadRow};
use super::store::Rows;
use crate::Error;
use protocol::bucket_settings::expiry_ms;
use protocol::metadata::BucketId;
use std::ops::ControlFlow;

/// The header with which the console's `views/files/upload.js` creates an upload.
const CONSOLE_HEADER: &str = "x-amz-meta-trousseau-console";
/// `UPLOAD_DAYS` in the same file.
const UPLOAD_DAYS: u32 = 7;

/// The result of one step.
#[derive(Debug, Default)]
pub struct ConsoleUploads {
    /// The expired uploads.
    pub due: Vec<(BucketId, ExpiredItem)>,
    /// The first row of the next step; `None` at the end.
    pub next: Option<Vec<u8>>,
}

/// Reads at most `limit` uploads, starting at the row `from`, or at the first one.
pub fn scan_console_uploads<R: Rows>(
    rows: &R,
    from: Option<Vec<u8>>,
    time: &ExpiryTime,
    mut limit: u64,
) -> Result<ConsoleUploads, Error> {
    let mut page = ConsoleUploads::default();
    let from = from.unwrap_or_else(rows::all_uploads);
    let end = rows::prefix_end(rows::all_uploads());
    scan_range(rows, &from, &end, |row, value| {
        if limit == 0 {
            page.next = Some(row.to_vec());
            return Ok(ControlFlow::Break(()));
        }
        limit -= 1;
        let found: UploadRow = rows::decode(value, "upload")?;
        if found.headers.iter().any(|(name, _)| name == CONSOLE_HEADER)
            && time.now_ms >= expiry_ms(time.corrected(found.initiated_ms), UPLOAD_DAYS)
        {
            let (bucket, upload) = rows::upload_of(row)?;
            let (key, upload) = (found.key, upload.to_owned());
            page.due.push((bucket, ExpiredItem::Upload { key, upload }));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(page)
}
