//! Estimates the last change of a bucket from its objects, because no row stores that time.

use super::listing::{self, ListFilter};
use super::{Error, Outcome, Rows};
use protocol::metadata::{BucketId, Entry, PAGE_MAX, Reply};

/// The most pages of objects that are read.
const PAGES_MAX: usize = 10;

/// The time of the newest object; unknown if the bucket is empty, or has too many objects.
pub(super) fn newest_object<R: Rows>(rows: &R, bucket: BucketId) -> Result<Outcome, Error> {
    let filter = ListFilter {
        prefix: "",
        delimiter: "",
    };
    let (mut after, mut at_ms) = (None, None);
    for _ in 0..PAGES_MAX {
        let page = listing::objects(rows, bucket, &filter, after.as_ref(), PAGE_MAX)?;
        let (entries, next) = match page.map(|page| page.split_storage_classes().0) {
            Ok(Reply::Page { entries, next }) => (entries, next),
            other => return Ok(other),
        };
        for entry in entries.iter() {
            if let Ok(Entry::Object { modified_ms, .. }) = entry {
                at_ms = at_ms.max(Some(modified_ms));
            }
        }
        if next.is_none() {
            return Ok(Ok(Reply::LastChange { at_ms }));
        }
        after = next;
    }
    Ok(Ok(Reply::LastChange { at_ms: None }))
}
