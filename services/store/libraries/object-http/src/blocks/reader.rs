//! Finds the blocks that contain a range of an object and opens them one after the other.

use super::{Failure, OpenBlock};
use crate::admission::Admission;
use crate::body::file_range::ReplacementSource;
use crate::encryption::ObjectWriter;
use crate::limits::PACKED_KIB;
use crate::metadata::Failure as MetadataFailure;
use protocol::block::{BlockError, BlockRef, PACKED_BYTES_MAX};
use protocol::metadata::request::GetPart;
use protocol::metadata::{BucketId, Content, MetadataError, Part};
use rustix::io::Errno;
use s3_wire::body::BodyChecks;
use s3_wire::error::{ErrorCode, S3Error};
use std::collections::VecDeque;
use std::ops::Range;
use std::os::fd::AsFd;
use std::rc::Rc;

/// Bytes to read at a time if the content of a block must pass through this process (copies between
/// buckets).
const COPY_BYTES: usize = 128 * 1024;

/// A range of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The block.
    pub block: BlockRef,
    /// Offset of the first byte.
    pub from: u32,
    /// The end offset (exclusive).
    pub to: u32,
}

/// Reads a range of an object, block by block.
pub struct Reader {
    admission: Rc<Admission>,
    bucket: BucketId,
    /// For a multipart object: its upload, and the range of each part.
    upload: String,
    parts: VecDeque<(u16, Range<u64>)>,
    extents: VecDeque<Extent>,
}

/// Why reading failed.
#[derive(Debug)]
pub enum ReadFailure {
    /// The object was replaced or deleted after metadata returned its blocks, and the blocks are
    /// gone. The operation calls [`Admission::note_retry`] and asks metadata again. A block that is
    /// still missing then is lost, which is a different error.
    Gone,
    /// Any other failure.
    Error(S3Error),
}

impl From<ReadFailure> for S3Error {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            // The operation has used up its metadata retries.
            ReadFailure::Gone => ErrorCode::ServiceUnavailable.into(),
            ReadFailure::Error(error) => error,
        }
    }
}

impl From<S3Error> for ReadFailure {
    fn from(error: S3Error) -> Self {
        Self::Error(error)
    }
}

/// Maps `range` onto consecutive `(segment, length)` pairs. Yields each overlapping segment with
/// the range relative to its start.
pub(crate) fn overlaps<T>(
    segments: impl Iterator<Item = (T, u64)>,
    range: Range<u64>,
) -> impl Iterator<Item = (T, Range<u64>)> {
    let mut end = 0_u64;
    segments.filter_map(move |(segment, length)| {
        let start = end;
        end = start.saturating_add(length);
        let (first, last) = (range.start.max(start), range.end.min(end));
        (first < last).then(|| (segment, first - start..last - start))
    })
}

/// Maps the byte `range` onto extents of the consecutive `blocks`.
fn extents_of(blocks: &[BlockRef], range: Range<u64>) -> VecDeque<Extent> {
    let blocks = blocks.iter().map(|block| (*block, block.length.into()));
    // Both offsets lie within the block, whose length is 32 bits.
    let extents = overlaps(blocks, range).map(|(block, range)| Extent {
        block,
        from: range.start as u32,
        to: range.end as u32,
    });
    extents.collect()
}

impl Reader {
    /// Reads the bytes `range` of an object in `bucket`. Inlined content has no blocks; the caller
    /// already has it.
    pub fn new(
        admission: &Rc<Admission>,
        bucket: BucketId,
        content: &Content,
        range: Range<u64>,
    ) -> Self {
        let mut reader = Self {
            admission: admission.clone(),
            bucket,
            upload: String::new(),
            parts: VecDeque::new(),
            extents: VecDeque::new(),
        };
        match content {
            Content::Inline(_) | Content::Remote(_) => {}
            Content::Blocks(blocks) => reader.extents = extents_of(blocks, range),
            Content::Parts { upload, parts } => {
                reader.upload.clone_from(upload);
                reader.parts = overlaps(parts.iter().copied(), range).collect();
            }
        }
        reader
    }

    /// The memory that the reader and its open blocks use, in KiB. The content of files is not in
    /// memory.
    pub fn kib(&self) -> u32 {
        let bytes = self.extents.len() * size_of::<Extent>()
            + self.parts.len() * size_of::<(u16, Range<u64>)>();
        let lists_kib = u32::try_from(bytes / 1024).unwrap_or(u32::MAX);
        let is_packed = |extent: &&Extent| extent.block.length as usize <= PACKED_BYTES_MAX;
        // Whether a part has packed blocks is known only when the part is read.
        let packed = match self.parts.is_empty() {
            true => self.extents.iter().filter(is_packed).take(2).count(),
            false => 2,
        };
        lists_kib.saturating_add(PACKED_KIB * packed as u32) // at most two
    }

    /// Opens the next block; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<(Extent, OpenBlock)>, ReadFailure> {
        let Some(extent) = self.next_extent().await? else {
            return Ok(None);
        };
        let admission = self.admission.clone();
        let next = self.extents.front().map(|next| next.block);
        let recheck = admission.has_retried();
        let opening = admission.worker().blocks.open(extent.block, next, recheck);
        let (opened, ()) = tokio::join!(opening, self.prefetch_part());
        match opened {
            Ok(open) => Ok(Some((extent, open))),
            Err(failure) => Err(open_error(&admission, &extent.block, failure)),
        }
    }

    /// Opens a block again after reading it failed. Block-store then verifies it and fetches it
    /// from another node if necessary.
    pub(crate) async fn renew(&self, block: BlockRef) -> Result<OpenBlock, ReadFailure> {
        renew(&self.admission, block).await
    }

    /// Like [`Self::renew`], but deferred: runs only if sending the block's file fails.
    pub(crate) fn source(&self, block: BlockRef) -> ReplacementSource {
        let admission = self.admission.clone();
        let renewed = async move || match renew(&admission, block).await {
            Ok(OpenBlock::File(file)) => Some(file),
            Ok(OpenBlock::Bytes(_)) | Err(_) => None,
        };
        Box::new(move || Box::pin(async move { renewed().await }))
    }

    /// Finds the blocks of the next part before the last block of this part is opened, so that
    /// block-store can be told the next block.
    async fn prefetch_part(&mut self) {
        if self.extents.len() <= 1 {
            // Any error recurs, and is reported, when the next part is read.
            let _ = self.find_next_part().await;
        }
    }

    /// Appends the blocks of the next part; `false` if there is none.
    async fn find_next_part(&mut self) -> Result<bool, ReadFailure> {
        let Some((number, range)) = self.parts.front().cloned() else {
            return Ok(false);
        };
        let part = find_part(&self.admission, self.bucket, &self.upload, number).await?;
        self.parts.pop_front();
        self.extents.extend(extents_of(&part.blocks, range));
        Ok(true)
    }

    /// The next range of a block, without opening the block.
    async fn next_extent(&mut self) -> Result<Option<Extent>, ReadFailure> {
        while self.extents.is_empty() && self.find_next_part().await? {}
        Ok(self.extents.pop_front())
    }

    /// All remaining blocks in full, for a copy that references them instead of copying data.
    pub async fn all_blocks(mut self) -> Result<Vec<BlockRef>, ReadFailure> {
        let mut blocks = Vec::new();
        while let Some(extent) = self.next_extent().await? {
            blocks.push(extent.block);
        }
        Ok(blocks)
    }
}

async fn renew(admission: &Admission, block: BlockRef) -> Result<OpenBlock, ReadFailure> {
    let opened = admission.worker().blocks.open(block, None, true).await;
    opened.map_err(|failure| open_error(admission, &block, failure))
}

/// Converts a failure to open a block into the error for the request.
fn open_error(admission: &Admission, block: &BlockRef, failure: Failure) -> ReadFailure {
    match failure {
        Failure::Store(BlockError::NoSuchBlock) => ReadFailure::Gone,
        // A read needs space only while the block passes through from another node. The client
        // can simply retry; nobody has to free up space.
        Failure::Store(BlockError::Full) => {
            runtime::warn!(
                "read failed: no disk space or memory to buffer a block from another node"
            );
            ReadFailure::Error(ErrorCode::ServiceUnavailable.into())
        }
        Failure::Store(BlockError::Damaged) => {
            let (object, id) = (admission.object(), block.id);
            runtime::error!("cannot read {object}: no node has an intact copy of block {id:?}");
            let message = "A part of the object is damaged or missing on every disk.";
            ReadFailure::Error(S3Error::with(ErrorCode::InternalError, message))
        }
        failure => ReadFailure::Error(failure.into()),
    }
}

/// Finds a part of a multipart object.
///
/// # Errors
/// [`ReadFailure::Gone`] if the object is no longer there.
pub(crate) async fn find_part(
    admission: &Admission,
    bucket: BucketId,
    upload: &str,
    number: u16,
) -> Result<Part, ReadFailure> {
    let operation = GetPart {
        bucket,
        upload: upload.to_owned(),
        number,
    };
    match admission.read(operation).await {
        Ok(part) => Ok(part),
        Err(MetadataFailure::Metadata(
            MetadataError::NoSuchUpload
            | MetadataError::NoSuchKey
            | MetadataError::InvalidPart { .. },
        )) => Err(ReadFailure::Gone),
        Err(error) => Err(ReadFailure::Error(error.into())),
    }
}

/// Copies all remaining bytes from `reader` to `writer` and updates the digests.
pub async fn copy_into(
    reader: Reader,
    writer: &mut ObjectWriter,
    checks: &mut BodyChecks,
) -> Result<(), ReadFailure> {
    let copy = async |data: &[u8]| {
        checks.update(data);
        writer.write(data).await
    };
    for_each_chunk(reader, copy).await
}

/// Passes all remaining bytes of `reader` to `consume`.
pub(crate) async fn for_each_chunk(
    mut reader: Reader,
    mut consume: impl AsyncFnMut(&[u8]) -> Result<(), S3Error>,
) -> Result<(), ReadFailure> {
    while let Some((extent, open)) = reader.next().await? {
        match open {
            OpenBlock::Bytes(bytes) => {
                let range = extent.from as usize..extent.to as usize;
                consume(bytes.get(range).unwrap_or_default()).await?;
            }
            OpenBlock::File(mut file) => {
                let mut buffer = vec![0; COPY_BYTES];
                let mut at = u64::from(extent.from);
                let mut renewed = false;
                while at < u64::from(extent.to) {
                    let left = u64::from(extent.to) - at;
                    let data = match read_at(&file, &mut buffer, at, left) {
                        Ok(data) => data,
                        Err(_) if !renewed => {
                            renewed = true;
                            if let OpenBlock::File(replacement) = reader.renew(extent.block).await?
                            {
                                file = replacement;
                            }
                            continue;
                        }
                        Err(errno) => return Err(ReadFailure::Error(damaged(&extent, errno))),
                    };
                    consume(data).await?;
                    at += data.len() as u64;
                    // Nothing in this loop waits, so it must yield explicitly to let other
                    // connections run.
                    tokio::task::yield_now().await;
                }
            }
        }
    }
    Ok(())
}

/// Reads between one and `length` bytes at `offset`.
pub(crate) fn read_at(
    file: impl AsFd,
    buffer: &mut [u8],
    offset: u64,
    length: u64,
) -> Result<&[u8], Errno> {
    let length = usize::try_from(length)
        .unwrap_or(usize::MAX)
        .min(buffer.len());
    let space = buffer.get_mut(..length).unwrap_or_default();
    loop {
        match rustix::io::pread(&file, &mut *space, offset) {
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno),
            Ok(0) => return Err(Errno::IO),
            Ok(read) => return Ok(space.get(..read).unwrap_or_default()),
        }
    }
}

fn damaged(extent: &Extent, errno: Errno) -> S3Error {
    runtime::error!("cannot read block {:?}: {errno}", extent.block.id);
    ErrorCode::InternalError.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::block::{BlockId, BlockLocation};

    #[test]
    fn range_maps_to_block_extents() {
        let block = |length| BlockRef {
            id: BlockId([0; 32]),
            length,
            place: BlockLocation::File,
        };
        let blocks = [block(10), block(10), block(5)];
        let check = |range: Range<u64>, expected: &[(u32, u32)]| {
            let found: Vec<_> = extents_of(&blocks, range.clone())
                .iter()
                .map(|one| (one.from, one.to))
                .collect();
            assert_eq!(found, expected, "{range:?}");
        };
        check(0..25, &[(0, 10), (0, 10), (0, 5)]);
        check(0..10, &[(0, 10)]);
        check(9..11, &[(9, 10), (0, 1)]);
        check(24..25, &[(4, 5)]);
        check(25..30, &[]);
        check(3..3, &[]);
    }
}
