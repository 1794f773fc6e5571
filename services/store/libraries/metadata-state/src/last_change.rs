//! Estimates the last change of a bucket from its objects, because no row stores that time.

use super::listing::{self, ListFilter};
use super::{Error, Outcome, Rows};
use protocol::metadata::{BucketId, BucketState, Entry, PAGE_MAX, Reply, Versioning};

/// The most pages of objects that are read.
const PAGES_MAX: u64 = 10;
/// The most objects that are read for all buckets of one call, which must not time out.
const CALL_OBJECTS_MAX: u64 = 250_000;

/// Sets the `changed_ms` that are still unknown to the time of the bucket's newest object.
pub fn estimate_last_changes<R: Rows>(
    rows: &R,
    buckets: &[BucketId],
    states: &mut [Option<BucketState>],
) -> Result<(), Error> {
    let (bucket_objects_max, mut budget) = (PAGES_MAX * u64::from(PAGE_MAX), CALL_OBJECTS_MAX);
    for (bucket, state) in buckets.iter().zip(states) {
        let Some(state) = state.as_mut().filter(|state| state.changed_ms.is_none()) else {
            continue;
        };
        // With versions, the usage also counts objects that the listing skips.
        let has_too_many =
            state.usage.objects > bucket_objects_max && state.versioning == Versioning::Off;
        let cost = state.usage.objects.min(bucket_objects_max);
        if has_too_many || cost > budget {
            continue;
        }
        budget -= cost;
        if let Ok(Reply::LastChange { at_ms }) = newest_object(rows, *bucket)? {
            state.changed_ms = at_ms;
        }
    }
    Ok(())
}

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
