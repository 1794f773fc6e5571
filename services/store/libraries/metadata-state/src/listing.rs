//! Paged listings of objects, uploads, parts, buckets and keys, in order. The number of entries and
//! the size of a message limit each page.

use super::changes::{scan_prefix, scan_range};
use super::objects::not_found;
use super::registry::{find_bucket, find_key, is_open};
use super::rows::{self, ListedHead, OBJECT_KEY_OFFSET, PartHead, UploadRow};
use super::store::Rows;
use super::uploads::{find, to_upload};
use super::{Outcome, changes, users};
use crate::Error;
use protocol::metadata::{
    AccessKey, After, Bucket, BucketId, BucketUsage, Entries, Entry, MetadataError, PAGE_MAX, Part,
    Reply, Rights, Upload,
};
use protocol::wire::MESSAGE_BYTES_MAX;
use std::ops::ControlFlow::{self, Break, Continue};

/// The maximum encoded size of one page's entries, in bytes. The rest is for the header and for
/// `next`, which contains a key.
pub(super) const PAGE_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 4 * 1024;
/// The maximum encoded size of an entry's storage class, in bytes.
const CLASS_BYTES_MAX: usize = 32;
/// The maximum number of rights in the listing of one key.
const LISTED_RIGHTS_MAX: usize = 1_000;
/// The maximum number of keys under a common prefix that a listing reads one by one before it seeks
/// past the prefix. A seek costs about as much as ten steps.
pub(super) const STEPS_BEFORE_SEEK: usize = 16;

/// The remaining capacity of a page.
pub struct PageBudget {
    entries: usize,
    bytes: usize,
}

impl PageBudget {
    fn of(limit: u32) -> Self {
        Self::new(limit, PAGE_BYTES_MAX)
    }

    /// A budget of `limit` entries (at most [`PAGE_MAX`]) and the given number of bytes.
    pub fn new(limit: u32, bytes: usize) -> Self {
        Self {
            entries: limit.min(PAGE_MAX) as usize,
            bytes,
        }
    }

    /// A budget of this many entries, limited by the message size.
    pub fn for_page(entries_max: usize) -> Self {
        Self {
            entries: entries_max,
            bytes: PAGE_BYTES_MAX,
        }
    }

    /// Reserves room for an entry with this number of bytes of text. Returns `false` if there is
    /// not enough.
    pub fn take(&mut self, bytes: usize) -> bool {
        // The numbers, lengths and tags of an entry take less than 64 bytes.
        let bytes = bytes + 64;
        if self.entries == 0 || self.bytes < bytes {
            return false;
        }
        self.entries -= 1;
        self.bytes -= bytes;
        true
    }
}

/// The filter of a listing.
pub(super) struct ListFilter<'a> {
    pub(super) prefix: &'a str,
    pub(super) delimiter: &'a str,
}

pub(super) fn objects<R: Rows>(
    rows: &R,
    bucket: BucketId,
    filter: &ListFilter<'_>,
    after: Option<&After>,
    limit: u32,
) -> Result<Outcome, Error> {
    if !is_open(rows, bucket)? {
        return Ok(Err(MetadataError::NoSuchBucket));
    }
    let mut page = Page {
        // Room for a full page of short keys, so that the buffer need not grow.
        entries: Entries::with_capacity((limit.min(PAGE_MAX) as usize) * 96),
        entries_max: limit.min(PAGE_MAX) as usize,
        next: None,
        last: None,
        current_prefix: None,
        classes: Vec::new(),
    };
    let start = rows::object(bucket, filter.prefix);
    let end = rows::prefix_end(start.clone());
    let mut from = match after {
        None => start,
        Some(After::Key(key)) => start.max(rows::successor(rows::object(bucket, key))),
        Some(After::Prefix(prefix)) => start.max(rows::prefix_end(rows::object(bucket, prefix))),
    };
    if limit == 0 {
        return Ok(Ok(Reply::Page {
            entries: Entries::default(),
            next: None,
        }));
    }
    loop {
        let mut steps = 0;
        let mut seek_to = None;
        scan_range(rows, &from, &end, |key, value| {
            let name = key.get(OBJECT_KEY_OFFSET..).unwrap_or_default();
            let name = std::str::from_utf8(name).map_err(|_| Error::Damaged("object key"))?;
            if let Some(prefix) = page
                .current_prefix
                .as_deref()
                .filter(|prefix| name.starts_with(*prefix))
            {
                steps += 1;
                if steps < STEPS_BEFORE_SEEK {
                    return Ok(Continue(()));
                }
                seek_to = Some(rows::prefix_end(rows::object(bucket, prefix)));
                return Ok(Break(()));
            }
            page.add_object(filter, name, value)
        })?;
        match seek_to {
            Some(next_row) => from = next_row,
            None => break,
        }
    }
    let reply = Reply::Page {
        entries: page.entries,
        next: page.next,
    };
    Ok(Ok(reply.with_storage_classes(page.classes)))
}

/// The common prefix that contains the key `name`, which starts with `prefix`: everything up to and
/// including the first delimiter after `prefix`. `None` without such a delimiter.
pub fn common_prefix<'n>(name: &'n str, prefix: &str, delimiter: &str) -> Option<&'n str> {
    if delimiter.is_empty() {
        return None;
    }
    let at = name.get(prefix.len()..)?.find(delimiter)?;
    name.get(..prefix.len() + at + delimiter.len())
}

/// A page of objects that is being built.
struct Page {
    entries: Entries,
    entries_max: usize,
    /// The position of the last entry, once the page has all its entries.
    last: Option<After>,
    /// Where the next page starts, once more entries are known to follow.
    next: Option<After>,
    /// The common prefix that was added last. Its other keys are skipped.
    current_prefix: Option<String>,
    /// The storage classes, by entry index.
    classes: Vec<(u32, String)>,
}

impl Page {
    /// Adds the object with this key, or the common prefix that contains it.
    fn add_object(
        &mut self,
        filter: &ListFilter<'_>,
        name: &str,
        value: &[u8],
    ) -> Result<ControlFlow<()>, Error> {
        if let Some(common) = common_prefix(name, filter.prefix, filter.delimiter) {
            let flow = self.add(&Entry::Prefix(common));
            if flow.is_continue() {
                self.current_prefix = Some(common.into());
            }
            return Ok(flow);
        }
        let head: ListedHead<'_> = rows::decode_listed(value)?;
        let index = self.entries.count() as u32; // at most PAGE_MAX
        let flow = self.add(&Entry::Object {
            key: name,
            size: head.size,
            etag: head.etag,
            modified_ms: head.modified_ms,
            checksum: head.checksum.map(|sum| (sum.algorithm, sum.composite)),
        });
        if let Some(class) = head.storage_class
            && flow.is_continue()
        {
            self.classes.push((index, class.into()));
        }
        Ok(flow)
    }

    fn add(&mut self, entry: &Entry<&str>) -> ControlFlow<()> {
        let has_room = self.entries.count() < self.entries_max;
        let bytes_max = PAGE_BYTES_MAX.saturating_sub(self.classes.len() * CLASS_BYTES_MAX);
        if has_room && self.entries.push(entry, bytes_max) {
            // The next page starts after the last entry, so the other positions are not needed.
            if self.entries.count() == self.entries_max {
                self.last = Some(entry.after());
            }
            return Continue(());
        }
        self.next = match self.last.take() {
            Some(last) => Some(last),
            // The page hit its byte limit before its entry limit. This is rare, so the last entry
            // is only looked up now.
            None => self
                .entries
                .iter()
                .filter_map(Result::ok)
                .last()
                .map(|last| last.after()),
        };
        Break(())
    }
}

pub(super) fn uploads<R: Rows>(
    rows: &R,
    bucket: BucketId,
    prefix: &str,
    after: Option<(&str, &str)>,
    limit: u32,
) -> Result<Outcome, Error> {
    if !is_open(rows, bucket)? {
        return Ok(Err(MetadataError::NoSuchBucket));
    }
    let start = rows::listed_uploads(bucket, prefix);
    let end = rows::prefix_end(start.clone());
    let from = match after {
        None => start,
        Some((key, "")) => start.max(rows::prefix_end(rows::listed_uploads_of(bucket, key))),
        Some((key, upload)) => start.max(match find(rows, bucket, key, upload)? {
            Some(row) => {
                rows::successor(rows::listed_upload(bucket, key, row.initiated_ms, upload))
            }
            // The upload has ended since the previous page, so its position is unknown. Repeating
            // uploads of this key is better than missing one.
            None => rows::listed_uploads_of(bucket, key),
        }),
    };
    let mut room = PageBudget::of(limit);
    let (mut uploads, mut more): (Vec<Upload>, bool) = (Vec::new(), false);
    scan_range(rows, &from, &end, |key, _| {
        let name = rows::upload_of_listed(key)?;
        let row: UploadRow = changes::get(rows, &rows::upload(bucket, name), "upload")?
            .ok_or(Error::Damaged("missing upload"))?;
        let headers: usize = row
            .headers
            .iter()
            .chain(&row.attributes.tags)
            .map(|(name, value)| name.len() + value.len() + 4)
            .sum();
        if !room.take(name.len() + row.key.len() + headers) {
            more = limit > 0;
            return Ok(Break(()));
        }
        uploads.push(to_upload(row, name));
        Ok(Continue(()))
    })?;
    Ok(Ok(Reply::Uploads { uploads, more }))
}

pub(super) fn parts<R: Rows>(
    rows: &R,
    bucket: BucketId,
    (key, upload): (&str, &str),
    after: u16,
    limit: u32,
) -> Result<Outcome, Error> {
    let Some(row) = find(rows, bucket, key, upload)? else {
        return not_found(rows, bucket, MetadataError::NoSuchUpload);
    };
    let description = to_upload(row, upload);
    // Leave room for the upload itself, which is in the same message.
    let room = PageBudget::new(limit, PAGE_BYTES_MAX - 16 * 1024);
    let (parts, more) = parts_after(rows, bucket, upload, after, room)?;
    Ok(Ok(Reply::Parts {
        upload: description,
        parts,
        more: more && limit > 0,
    }))
}

/// The parts of a completed upload.
pub(super) fn object_parts<R: Rows>(
    rows: &R,
    bucket: BucketId,
    upload: &str,
    after: u16,
    limit: u32,
) -> Result<Outcome, Error> {
    let (parts, more) = parts_after(rows, bucket, upload, after, PageBudget::of(limit))?;
    Ok(Ok(Reply::ObjectParts {
        parts,
        more: more && limit > 0,
    }))
}

/// A page of the parts numbered above `after`, without their blocks, and whether more follow.
fn parts_after<R: Rows>(
    rows: &R,
    bucket: BucketId,
    upload: &str,
    after: u16,
    mut room: PageBudget,
) -> Result<(Vec<(u16, Part)>, bool), Error> {
    let end = rows::prefix_end(rows::parts(bucket, upload));
    let from = rows::successor(rows::part(bucket, upload, after));
    let (mut parts, mut more) = (Vec::new(), false);
    scan_range(rows, &from, &end, |key, value| {
        let head: PartHead = rows::decode(value, "part")?;
        let checksum = head
            .checksum
            .as_ref()
            .map_or(0, |sum| sum.algorithm.len() + sum.value.len());
        if !room.take(head.etag.len() + checksum) {
            more = true;
            return Ok(Break(()));
        }
        let part = Part {
            size: head.size,
            etag: head.etag,
            checksum: head.checksum,
            modified_ms: head.modified_ms,
            salt: head.salt,
            blocks: Vec::new(),
        };
        parts.push((rows::part_number(key)?, part));
        Ok(Continue(()))
    })?;
    Ok((parts, more))
}

pub(super) fn buckets<R: Rows>(
    rows: &R,
    access_key: Option<&str>,
    after: Option<&str>,
    limit: u32,
) -> Result<Outcome, Error> {
    let mut room = PageBudget::of(limit);
    let (mut buckets, mut more): (Vec<(Bucket, BucketUsage)>, bool) = (Vec::new(), false);
    let mut add = |bucket: Bucket| {
        // 96 bytes for the hash key and the four numbers of the usage.
        let aliases: usize = bucket.aliases.iter().map(|alias| alias.len() + 2).sum();
        if !room.take(bucket.name.len() + bucket.owner.len() + aliases + 96) {
            more = limit > 0;
            return Break(());
        }
        buckets.push((bucket, BucketUsage::default()));
        Continue(())
    };
    let restricted = match access_key {
        None => None,
        Some(id) => match find_key(rows, id)? {
            Some(key) => (!key.root).then_some(id),
            None => {
                let names = match users::access::buckets_after(rows, id, after)? {
                    Ok(names) => names,
                    Err(refusal) => return Ok(Err(refusal)),
                };
                for name in names {
                    if add(bucket_with_rights(rows, &name)?).is_break() {
                        break;
                    }
                }
                return Ok(Ok(Reply::Buckets { buckets, more }));
            }
        },
    };
    let start = match restricted {
        None => rows::bucket_name(""),
        Some(id) => rows::rights(id, ""),
    };
    let end = rows::prefix_end(start.clone());
    let from = match (after, restricted) {
        (None, _) => start.clone(),
        (Some(after), None) => rows::successor(rows::bucket_name(after)),
        (Some(after), Some(id)) => rows::successor(rows::rights(id, after)),
    };
    scan_range(rows, &from, &end, |key, value| {
        if restricted.is_none() {
            return Ok(add(rows::decode(value, "bucket")?));
        }
        let name = key.get(start.len()..).unwrap_or_default();
        let name = std::str::from_utf8(name).map_err(|_| Error::Damaged("rights"))?;
        Ok(add(bucket_with_rights(rows, name)?))
    })?;
    Ok(Ok(Reply::Buckets { buckets, more }))
}

/// Rights are removed together with their bucket, so the bucket exists.
fn bucket_with_rights<R: Rows>(rows: &R, name: &str) -> Result<Bucket, Error> {
    find_bucket(rows, name)?.ok_or(Error::Damaged("rights on a missing bucket"))
}

pub(super) fn keys<R: Rows>(rows: &R, after: Option<&str>, limit: u32) -> Result<Outcome, Error> {
    let start = rows::access_key("");
    let end = rows::prefix_end(start.clone());
    let from = after.map_or(start, |after| rows::successor(rows::access_key(after)));
    let mut room = PageBudget::of(limit);
    let (mut keys, mut more): (Vec<(AccessKey, Vec<(String, Rights)>)>, bool) = (Vec::new(), false);
    scan_range(rows, &from, &end, |_, value| {
        let mut key: AccessKey = rows::decode(value, "access key")?;
        key.secret_key.clear();
        let rights = rights_of(rows, &key.access_key)?;
        let bytes: usize = rights.iter().map(|(bucket, _)| bucket.len() + 8).sum();
        if !room.take(key.access_key.len() + key.name.len() + bytes) {
            more = limit > 0;
            return Ok(Break(()));
        }
        keys.push((key, rights));
        Ok(Continue(()))
    })?;
    Ok(Ok(Reply::Keys { keys, more }))
}

/// The rights of a key, ordered by bucket: at most [`LISTED_RIGHTS_MAX`], and only as many as fit
/// into a message.
fn rights_of<R: Rows>(rows: &R, access_key: &str) -> Result<Vec<(String, Rights)>, Error> {
    let start = rows::rights(access_key, "");
    let mut room = PageBudget::of(PAGE_MAX);
    // Leave room for the key itself, which is in the same message.
    room.bytes -= 1024;
    let mut rights = Vec::new();
    scan_prefix(rows, &start, |key, value| {
        let bucket = key.get(start.len()..).unwrap_or_default();
        let bucket = std::str::from_utf8(bucket).map_err(|_| Error::Damaged("rights"))?;
        if rights.len() == LISTED_RIGHTS_MAX || !room.take(bucket.len()) {
            return Ok(Break(()));
        }
        rights.push((bucket.to_owned(), rows::decode(value, "rights")?));
        Ok(Continue(()))
    })?;
    Ok(rights)
}
