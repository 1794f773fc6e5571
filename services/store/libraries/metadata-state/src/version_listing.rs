//! The listing of versions. Current objects and older versions are in two ranges of rows, which the
//! listing merges.

use super::Outcome;
use super::changes::scan_range;
use super::listing::{ListFilter, PAGE_BYTES_MAX, PageBudget, common_prefix};
use super::registry::is_open;
use super::rows::{self, ListedHead, ListedOlderVersion, OBJECT_KEY_OFFSET, Version};
use super::store::Rows;
use super::versions;
use crate::Error;
use protocol::metadata::{AfterVersion, BucketId, MetadataError, Reply, VersionEntry, VersionId};
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// The number of rows that are read from a range at a time.
const CHUNK_MAX: usize = 64;

/// One version in a listing.
struct ListedVersion {
    key: String,
    version: Version,
    modified_ms: u64,
    /// `None`: a delete marker.
    object: Option<ListedObject>,
}

/// The listed fields that an object has and a delete marker lacks.
struct ListedObject {
    size: u64,
    etag: String,
    checksum: Option<(String, bool)>,
    storage_class: Option<String>,
}

impl ListedVersion {
    fn from_head(key: String, head: &ListedHead<'_>) -> Self {
        let checksum = head.checksum.as_ref();
        Self {
            key,
            version: head.version,
            modified_ms: head.modified_ms,
            object: Some(ListedObject {
                size: head.size,
                etag: head.etag.into(),
                checksum: checksum.map(|sum| (sum.algorithm.into(), sum.composite)),
                storage_class: head.storage_class.map(str::to_owned),
            }),
        }
    }

    fn current(key: &[u8], value: &[u8]) -> Result<Self, Error> {
        let name = key.get(OBJECT_KEY_OFFSET..).unwrap_or_default();
        let name = std::str::from_utf8(name).map_err(|_| Error::Damaged("object key"))?;
        Ok(Self::from_head(name.into(), &rows::decode_listed(value)?))
    }

    fn older(key: &[u8], value: &[u8]) -> Result<Self, Error> {
        let name = rows::key_of_older(key)?;
        Ok(match rows::decode_listed(value)? {
            ListedOlderVersion::Object(head) => Self::from_head(name, &head),
            ListedOlderVersion::Marker {
                version,
                modified_ms,
            } => Self {
                key: name,
                version,
                modified_ms,
                object: None,
            },
        })
    }

    /// Whether an earlier page has this version, given the key and order of its last one.
    fn is_listed_by(&self, last: Option<&(String, u64)>) -> bool {
        last.is_some_and(|(key, order)| self.key == *key && self.version.order >= *order)
    }

    fn entry(self, latest: bool) -> VersionEntry {
        let Self {
            key, modified_ms, ..
        } = self;
        let version = self.version.id();
        match self.object {
            Some(ListedObject {
                size,
                etag,
                checksum,
                ..
            }) => VersionEntry::Object {
                key,
                version,
                latest,
                size,
                etag,
                modified_ms,
                checksum,
            },
            None => VersionEntry::Marker {
                key,
                version,
                latest,
                modified_ms,
            },
        }
    }
}

/// One range of rows, read in chunks.
struct RangeCursor<'a, R> {
    rows: &'a R,
    read: fn(&[u8], &[u8]) -> Result<ListedVersion, Error>,
    from: Vec<u8>,
    to: Vec<u8>,
    chunk: VecDeque<ListedVersion>,
}

impl<R: Rows> RangeCursor<'_, R> {
    /// Returns the next version without consuming it.
    fn peek(&mut self) -> Result<Option<&ListedVersion>, Error> {
        if self.chunk.is_empty() && self.from < self.to {
            let mut last = None;
            scan_range(self.rows, &self.from, &self.to, |key, value| {
                self.chunk.push_back((self.read)(key, value)?);
                if self.chunk.len() < CHUNK_MAX {
                    return Ok(ControlFlow::Continue(()));
                }
                last = Some(key.to_vec());
                Ok(ControlFlow::Break(()))
            })?;
            self.from = last.map_or_else(|| self.to.clone(), rows::successor);
        }
        Ok(self.chunk.front())
    }

    /// Skips every key that starts with `prefix`. `next_row` is the first row after these keys. The
    /// range continues there if the current chunk ends before it.
    fn skip_prefix(&mut self, prefix: &str, next_row: Vec<u8>) {
        while let Some(listed) = self.chunk.front() {
            if !listed.key.starts_with(prefix) {
                return;
            }
            self.chunk.pop_front();
        }
        if self.from < next_row {
            self.from = next_row;
        }
    }
}

/// Both ranges of a bucket, with the position of the listing.
struct MergedCursor<'a, R> {
    bucket: BucketId,
    current: RangeCursor<'a, R>,
    older: RangeCursor<'a, R>,
}

impl<'a, R: Rows> MergedCursor<'a, R> {
    fn new(rows: &'a R, bucket: BucketId, prefix: &str) -> Self {
        let cursor = |from: Vec<u8>, read| RangeCursor {
            rows,
            read,
            to: rows::prefix_end(from.clone()),
            from,
            chunk: VecDeque::new(),
        };
        Self {
            bucket,
            current: cursor(rows::object(bucket, prefix), ListedVersion::current),
            older: cursor(rows::older(bucket, prefix), ListedVersion::older),
        }
    }

    /// Starts after the last entry of the previous page. If this entry is a version, returns its
    /// key and its order: the listing continues with the older versions of this key.
    fn seek_after(
        &mut self,
        rows: &R,
        after: Option<&AfterVersion>,
    ) -> Result<Option<(String, u64)>, Error> {
        let bucket = self.bucket;
        let (current, older, last_listed) = match after {
            None => return Ok(None),
            Some(AfterVersion::Prefix(prefix)) => (
                rows::prefix_end(rows::object(bucket, prefix)),
                rows::prefix_end(rows::older(bucket, prefix)),
                None,
            ),
            Some(AfterVersion::Key(key)) => (
                rows::successor(rows::object(bucket, key)),
                rows::prefix_end(rows::older_of(bucket, key)),
                None,
            ),
            Some(AfterVersion::Version(key, version)) => {
                let order = match version {
                    VersionId::Number(order) => Some(*order),
                    VersionId::Null => null_version_order(rows, bucket, key)?,
                };
                // If the version `null` was removed since the previous page, its position is
                // unknown. Repeating versions of this key is better than missing one.
                let last_listed = order.map(|order| (key.clone(), order));
                (
                    rows::object(bucket, key),
                    rows::older_of(bucket, key),
                    last_listed,
                )
            }
        };
        self.current.from = current.max(std::mem::take(&mut self.current.from));
        self.older.from = older.max(std::mem::take(&mut self.older.from));
        Ok(last_listed)
    }

    /// Returns the next version, and whether it is a current object.
    fn next(&mut self) -> Result<Option<(ListedVersion, bool)>, Error> {
        let is_current = match (self.current.peek()?, self.older.peek()?) {
            (None, None) => return Ok(None),
            (Some(_), None) => true,
            (None, Some(_)) => false,
            // The current version is the newest of its key, so it is listed first.
            (Some(current), Some(older)) => current.key <= older.key,
        };
        let listed = match is_current {
            true => self.current.chunk.pop_front(),
            false => self.older.chunk.pop_front(),
        };
        Ok(listed.map(|listed| (listed, is_current)))
    }

    fn skip_prefix(&mut self, prefix: &str) {
        let bucket = self.bucket;
        self.current
            .skip_prefix(prefix, rows::prefix_end(rows::object(bucket, prefix)));
        self.older
            .skip_prefix(prefix, rows::prefix_end(rows::older(bucket, prefix)));
    }
}

fn null_version_order<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
) -> Result<Option<u64>, Error> {
    if let Some(head) = super::objects::head(rows, bucket, key)?
        && head.version.null
    {
        return Ok(Some(head.version.order));
    }
    let older = versions::older(rows, bucket, key, VersionId::Null)?;
    Ok(older.map(|older| older.version().order))
}

/// The first `limit` versions of one key that follow `after`, the newest first.
pub(super) fn versions_of_key<R: Rows>(
    rows: &R,
    (bucket, key): (BucketId, &str),
    after: Option<&AfterVersion>,
    limit: usize,
) -> Result<Vec<VersionId>, Error> {
    let mut cursor = MergedCursor::new(rows, bucket, key);
    cursor.current.to = rows::successor(rows::object(bucket, key));
    cursor.older.to = rows::prefix_end(rows::older_of(bucket, key));
    let last_listed = cursor.seek_after(rows, after)?;
    let mut found = Vec::new();
    while found.len() < limit
        && let Some((listed, _)) = cursor.next()?
    {
        if !listed.is_listed_by(last_listed.as_ref()) {
            found.push(listed.version.id());
        }
    }
    Ok(found)
}

pub(super) fn versions<R: Rows>(
    rows: &R,
    bucket: BucketId,
    filter: &ListFilter<'_>,
    after: Option<&AfterVersion>,
    limit: u32,
) -> Result<Outcome, Error> {
    if !is_open(rows, bucket)? {
        return Ok(Err(MetadataError::NoSuchBucket));
    }
    if limit == 0 {
        return Ok(Ok(Reply::Versions {
            entries: Vec::new(),
            next: None,
        }));
    }
    let mut budget = PageBudget::new(limit, PAGE_BYTES_MAX);
    let mut cursor = MergedCursor::new(rows, bucket, filter.prefix);
    let last_listed = cursor.seek_after(rows, after)?;
    let mut entries: Vec<VersionEntry> = Vec::new();
    let mut classes = Vec::new();
    let mut more = false;
    // The last key whose newest version is already listed, on this page or the previous one.
    let mut last_key: Option<String> = last_listed.as_ref().map(|(key, _)| key.clone());
    while let Some((listed, is_current)) = cursor.next()? {
        if listed.is_listed_by(last_listed.as_ref()) {
            continue;
        }
        if let Some(common) = common_prefix(&listed.key, filter.prefix, filter.delimiter) {
            if !budget.take(common.len()) {
                more = true;
                break;
            }
            cursor.skip_prefix(common);
            entries.push(VersionEntry::Prefix(common.into()));
            continue;
        }
        let etag = listed.object.as_ref().map_or(0, |object| object.etag.len());
        let class = listed.object.as_ref();
        let class = class.and_then(|object| object.storage_class.clone());
        if !budget.take(listed.key.len() + etag + class.as_ref().map_or(0, String::len)) {
            more = true;
            break;
        }
        classes.extend(class.map(|class| (entries.len() as u32, class))); // at most PAGE_MAX
        let latest = is_current || last_key.as_ref() != Some(&listed.key);
        last_key = Some(listed.key.clone());
        entries.push(listed.entry(latest));
    }
    let last = entries.last().filter(|_| more);
    let next = last.map(|entry| match entry {
        VersionEntry::Prefix(prefix) => AfterVersion::Prefix(prefix.clone()),
        VersionEntry::Object { key, version, .. } | VersionEntry::Marker { key, version, .. } => {
            AfterVersion::Version(key.clone(), *version)
        }
    });
    Ok(Ok(
        Reply::Versions { entries, next }.with_storage_classes(classes)
    ))
}
