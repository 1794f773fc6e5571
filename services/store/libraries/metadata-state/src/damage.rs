//! Searches for damaged objects, in steps of bounded work. There is no index from blocks to
//! objects, so the search reads all versions in any shard that references a damaged block.

use super::changes::{get, scan_range};
use super::rows::{self, BucketRow, ObjectHead, OlderVersion, PartHead};
use super::store::Rows;
use super::sweeping::is_referenced;
use crate::Error;
use protocol::block::{BlockId, BlockLocation, BlockRef};
use protocol::damage::{DamagedObject, LISTED_OBJECTS_MAX, SearchPage};
use protocol::metadata::{BucketId, Content, INLINE_BYTES_MAX};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// A step ends after it has read this many versions and parts.
const STEP_ROWS_MAX: usize = if cfg!(test) { 3 } else { 10_000 };
/// The row type letters for current and noncurrent versions, in scan order.
const VERSION_LETTERS: [u8; 2] = *b"ov";

/// At most `limit` of the blocks that the shard references, in order, starting after `after`.
pub fn referenced_blocks<R: Rows>(
    rows: &R,
    after: Option<&BlockRef>,
    limit: usize,
) -> Result<Vec<BlockRef>, Error> {
    let all = rows::all_references();
    let from = after.map_or(all.clone(), |block| {
        rows::successor(rows::references(block))
    });
    let mut blocks = Vec::new();
    scan_range(rows, &from, &rows::prefix_end(all), |key, _| {
        blocks.push(
            rows::block_of_reference_row(key).ok_or(Error::Damaged("block reference count"))?,
        );
        Ok(match blocks.len() < limit {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })
    })?;
    Ok(blocks)
}

/// One step of the search for the versions that contain one of `blocks`. `from` is the `next` of
/// the previous step, or empty.
pub fn find_objects<R: Rows>(
    rows: &R,
    blocks: &[BlockRef],
    from: &[u8],
) -> Result<SearchPage, Error> {
    let mut search = Search {
        rows,
        wanted: BTreeMap::new(),
        rows_read: 0,
        page: SearchPage::default(),
    };
    for block in blocks {
        if is_referenced(rows, block)? {
            search.wanted.insert((block.id, block.place), *block);
        }
    }
    for letter in VERSION_LETTERS {
        let (first, end) = ([letter], [letter + 1]);
        if search.wanted.is_empty() || search.page.next.is_some() || from >= &end[..] {
            continue;
        }
        scan_range(rows, from.max(&first), &end, |key, value| {
            if search.rows_read >= STEP_ROWS_MAX {
                search.page.next = Some(key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            search.visit(key, value)?;
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(search.page)
}

struct Search<'a, R> {
    rows: &'a R,
    wanted: BTreeMap<(BlockId, BlockLocation), BlockRef>,
    rows_read: usize,
    page: SearchPage,
}

impl<R: Rows> Search<'_, R> {
    /// Examines an `o` or a `v` row.
    fn visit(&mut self, row: &[u8], value: &[u8]) -> Result<(), Error> {
        self.rows_read += 1;
        let (key, head, version) = if row.first() == Some(&b'o') {
            let key = row.get(rows::OBJECT_KEY_OFFSET..).unwrap_or_default();
            let key = String::from_utf8_lossy(key).into_owned();
            (key, rows::decode(value, "object")?, None)
        } else if let OlderVersion::Object(head) = rows::decode(value, "version")? {
            let version = head.version.id();
            (rows::key_of_older(row)?, head, Some(version))
        } else {
            return Ok(());
        };
        let bucket = rows::bucket_of(row)?;
        let Some(block) = self.find_in_version(bucket, &key, head)? else {
            return Ok(());
        };
        self.page.versions += 1;
        if self.page.named.len() < LISTED_OBJECTS_MAX {
            let bucket: Option<BucketRow> = get(self.rows, &rows::bucket(bucket), "bucket")?;
            self.page.named.push(DamagedObject {
                bucket: bucket.map(|bucket| bucket.name).unwrap_or_default(),
                key,
                version,
                block,
            });
        }
        Ok(())
    }

    fn find_in_version(
        &mut self,
        bucket: BucketId,
        key: &str,
        head: ObjectHead,
    ) -> Result<Option<BlockRef>, Error> {
        let content = match head.content {
            None if head.size > INLINE_BYTES_MAX as u64 => {
                let row = rows::content(bucket, key, head.version);
                get(self.rows, &row, "content")?
            }
            content => content,
        };
        let (upload, parts) = match content {
            Some(Content::Blocks(blocks)) => return Ok(self.find_in_blocks(&blocks)),
            Some(Content::Parts { upload, parts }) => (upload, parts),
            Some(Content::Inline(_) | Content::Remote(_)) | None => return Ok(None),
        };
        for (number, _) in parts {
            self.rows_read += 1;
            let part: Option<PartHead> =
                get(self.rows, &rows::part(bucket, &upload, number), "part")?;
            let blocks = match part.and_then(|part| part.blocks) {
                None => {
                    let row = rows::part_blocks(bucket, &upload, number);
                    get(self.rows, &row, "blocks of a part")?
                }
                blocks => blocks,
            };
            if let Some(block) = self.find_in_blocks(&blocks.unwrap_or_default()) {
                return Ok(Some(block));
            }
        }
        Ok(None)
    }

    /// As in [`is_referenced`], a wanted block that is stored as a file also matches a packed block
    /// with the same ID.
    fn find_in_blocks(&self, blocks: &[BlockRef]) -> Option<BlockRef> {
        let keys = blocks.iter();
        let mut keys = keys.flat_map(|one| [(one.id, one.place), (one.id, BlockLocation::File)]);
        keys.find_map(|key| self.wanted.get(&key).copied())
    }
}
