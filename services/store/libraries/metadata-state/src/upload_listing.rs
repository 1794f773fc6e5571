//! Lists in-progress uploads, grouped by common prefix. It seeks past the uploads of a prefix that
//! it has already listed, instead of reading all of them.

use super::Outcome;
use super::changes::{self, scan_range};
use super::listing::{ListFilter, PageBudget, STEPS_BEFORE_SEEK, common_prefix};
use super::registry::is_open;
use super::rows::{self, UploadRow};
use super::store::Rows;
use super::uploads::find;
use crate::Error;
use protocol::metadata::{
    AfterUpload, BucketId, MetadataError, PAGE_MAX, Reply, STORAGE_CLASS, UploadEntry,
    stored_header,
};
use std::ops::ControlFlow::{Break, Continue};

pub(super) fn entries<R: Rows>(
    rows: &R,
    bucket: BucketId,
    filter: &ListFilter<'_>,
    after: Option<&AfterUpload>,
    limit: u32,
) -> Result<Outcome, Error> {
    if !is_open(rows, bucket)? {
        return Ok(Err(MetadataError::NoSuchBucket));
    }
    let start = rows::listed_uploads(bucket, filter.prefix);
    let end = rows::prefix_end(start.clone());
    let mut from = start.max(first_row(rows, bucket, after)?);
    let mut page = Page::new(limit);
    loop {
        let (mut steps, mut seek_to) = (0, None);
        scan_range(rows, &from, &end, |row, _| {
            let key = rows::key_of_listed_upload(row)?;
            if let Some(UploadEntry::Prefix(prefix)) = page.entries.last()
                && key.starts_with(prefix.as_str())
            {
                steps += 1;
                if steps < STEPS_BEFORE_SEEK {
                    return Ok(Continue(()));
                }
                seek_to = Some(rows::prefix_end(rows::listed_uploads(bucket, prefix)));
                return Ok(Break(()));
            }
            if let Some(common) = common_prefix(&key, filter.prefix, filter.delimiter) {
                return Ok(page.add(UploadEntry::Prefix(common.into())));
            }
            let upload = rows::upload_of_listed(row)?.to_owned();
            let found: Option<UploadRow> =
                changes::get(rows, &rows::upload(bucket, &upload), "upload")?;
            let found = found.ok_or(Error::Damaged("missing upload"))?;
            Ok(page.add(UploadEntry::Upload {
                key,
                upload,
                initiated_ms: found.initiated_ms,
                checksum: found.checksum,
                storage_class: stored_header(&found.headers, STORAGE_CLASS).map(str::to_owned),
            }))
        })?;
        match seek_to {
            Some(next_row) => from = next_row,
            None => break,
        }
    }
    let Page { entries, more, .. } = page;
    Ok(Ok(Reply::UploadEntries {
        entries,
        more: more && limit > 0,
    }))
}

/// The row at which the listing continues.
fn first_row<R: Rows>(
    rows: &R,
    bucket: BucketId,
    after: Option<&AfterUpload>,
) -> Result<Vec<u8>, Error> {
    Ok(match after {
        None => Vec::new(),
        Some(AfterUpload::Prefix(prefix)) => rows::prefix_end(rows::listed_uploads(bucket, prefix)),
        Some(AfterUpload::Key(key)) => rows::prefix_end(rows::listed_uploads_of(bucket, key)),
        Some(AfterUpload::Upload(key, upload)) => match find(rows, bucket, key, upload)? {
            Some(row) => {
                rows::successor(rows::listed_upload(bucket, key, row.initiated_ms, upload))
            }
            // The upload has ended since the previous page, so its position is unknown. Repeating
            // uploads of this key is better than missing one.
            None => rows::listed_uploads_of(bucket, key),
        },
    })
}

/// A page that is being built. The metadata service also uses it to group uploads when the leader
/// runs an older release without common prefix support.
pub struct Page {
    /// The entries.
    pub entries: Vec<UploadEntry>,
    /// Whether the page is truncated: an entry did not fit.
    pub more: bool,
    room: PageBudget,
}

impl Page {
    /// An empty page of at most `limit` entries.
    pub fn new(limit: u32) -> Self {
        Self {
            entries: Vec::new(),
            more: false,
            room: PageBudget::for_page(limit.min(PAGE_MAX) as usize),
        }
    }

    /// Adds an entry, unless it is the prefix that was added last. Breaks if there is no room.
    pub fn add(&mut self, entry: UploadEntry) -> std::ops::ControlFlow<()> {
        if matches!(entry, UploadEntry::Prefix(_)) && self.entries.last() == Some(&entry) {
            return Continue(());
        }
        let bytes = match &entry {
            UploadEntry::Prefix(prefix) => prefix.len(),
            UploadEntry::Upload {
                key,
                upload,
                checksum,
                ..
            } => {
                let algorithm = checksum
                    .as_ref()
                    .map_or(0, |(algorithm, _)| algorithm.len());
                key.len() + upload.len() + algorithm
            }
        };
        self.more = !self.room.take(bytes);
        if self.more {
            return Break(());
        }
        self.entries.push(entry);
        Continue(())
    }
}
