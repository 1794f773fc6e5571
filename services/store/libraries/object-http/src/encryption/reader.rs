//! Reads a range of an encrypted object: decrypts the chunks that contain it, one after the other.

use super::{StreamKey, internal_error};
use crate::admission::Admission;
use crate::blocks::{Extent, OpenBlock, ReadFailure, Reader, find_part, overlaps, read_at};
use bytes::Bytes;
use object_encryption::{CHUNK_BYTES, Damaged, Opener, PLAIN_BYTES, Secret};
use protocol::metadata::{BucketId, Content, Salt};
use rustix::io::Errno;
use s3_wire::error::{ErrorCode, S3Error};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

/// Reads and decrypts a range of an object.
pub struct DecryptingReader {
    admission: Rc<Admission>,
    bucket: BucketId,
    secret: Secret,
    /// Streams that are encrypted separately: the object, or its parts.
    segments: VecDeque<Segment>,
    /// The upload ID of a multipart object.
    upload: String,
    current: Option<Chunks>,
}

struct Segment {
    bytes: u64,
    /// The range to read; not empty.
    wanted: Range<u64>,
    source: SegmentSource,
}

enum SegmentSource {
    Content(Salt, Content),
    Part(u16),
}

/// The chunks of one segment.
struct Chunks {
    opener: Opener,
    sealed: Ciphertext,
    /// The number of the next chunk.
    next: u64,
    /// The remaining range of the segment.
    wanted: Range<u64>,
}

/// The source of encrypted bytes.
enum Ciphertext {
    /// The whole content of a small object.
    Inline(Bytes),
    Blocks {
        reader: Box<Reader>,
        /// A block that has not been read completely.
        open: Option<(Extent, OpenBlock)>,
    },
}

impl DecryptingReader {
    /// Reads `range` from an object in `bucket`; `bytes` is the object's size.
    pub fn new(
        admission: &Rc<Admission>,
        bucket: BucketId,
        (content, bytes): (&Content, u64),
        range: Range<u64>,
        stream: &StreamKey,
    ) -> Self {
        let (mut segments, mut name) = (VecDeque::new(), String::new());
        match content {
            Content::Parts { upload, parts } => {
                name.clone_from(upload);
                let parts = parts.iter().map(|part| (*part, part.1));
                for ((number, bytes), wanted) in overlaps(parts, range) {
                    segments.push_back(Segment {
                        bytes,
                        wanted,
                        source: SegmentSource::Part(number),
                    });
                }
            }
            content if !range.is_empty() => segments.push_back(Segment {
                bytes,
                wanted: range,
                source: SegmentSource::Content(stream.salt, content.clone()),
            }),
            _ => {}
        }
        Self {
            admission: admission.clone(),
            bucket,
            secret: stream.secret.clone(),
            segments,
            upload: name,
            current: None,
        }
    }

    /// The memory that the reader and its chunks use, in KiB: a packed block, a chunk that is being
    /// decrypted, one that is being sent and one that is queued.
    pub fn kib(&self) -> u32 {
        let lists = self.segments.len() * size_of::<Segment>() / 1024;
        (4 * CHUNK_BYTES as u32 / 1024).saturating_add(u32::try_from(lists).unwrap_or(u32::MAX))
    }

    /// The next bytes of the range, at most a chunk; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ReadFailure> {
        loop {
            if let Some(chunks) = &mut self.current
                && !chunks.wanted.is_empty()
            {
                return chunks.next().await.map(Some);
            }
            let Some(segment) = self.segments.pop_front() else {
                return Ok(None);
            };
            self.current = Some(self.begin(segment).await?);
        }
    }

    async fn begin(&self, segment: Segment) -> Result<Chunks, ReadFailure> {
        let (salt, content) = match segment.source {
            SegmentSource::Content(salt, content) => (salt, content),
            SegmentSource::Part(number) => {
                let part = find_part(&self.admission, self.bucket, &self.upload, number).await?;
                let salt = part.salt.ok_or_else(|| damaged("a part has no salt"))?;
                (salt, Content::Blocks(part.blocks))
            }
        };
        let opener = Opener::new(&self.secret, &salt.0, segment.bytes).map_err(internal_error)?;
        let next = segment.wanted.start / PLAIN_BYTES as u64;
        let from = next.saturating_mul(CHUNK_BYTES as u64);
        let sealed = match content {
            Content::Inline(bytes) => Ciphertext::Inline(bytes.into()),
            content => {
                let last = segment.wanted.end.saturating_sub(1) / PLAIN_BYTES as u64;
                let to =
                    last.saturating_mul(CHUNK_BYTES as u64) + opener.sealed_length(last) as u64;
                let reader = Reader::new(&self.admission, self.bucket, &content, from..to);
                Ciphertext::Blocks {
                    reader: Box::new(reader),
                    open: None,
                }
            }
        };
        Ok(Chunks {
            opener,
            sealed,
            next,
            wanted: segment.wanted,
        })
    }
}

impl Chunks {
    async fn next(&mut self) -> Result<Bytes, ReadFailure> {
        let chunk = self.next;
        let length = self.opener.sealed_length(chunk);
        let mut bytes = self.sealed.take(length).await?;
        let plain = match self.opener.open(chunk, &mut bytes) {
            Ok(plain) => plain.len(),
            Err(Damaged) => return Err(damaged("a chunk failed authentication")),
        };
        bytes.truncate(plain);
        let start = chunk.saturating_mul(PLAIN_BYTES as u64);
        let end = start.saturating_add(plain as u64);
        let (first, last) = (self.wanted.start.max(start), self.wanted.end.min(end));
        self.next = chunk.saturating_add(1);
        self.wanted.start = last;
        if first >= last {
            return Err(damaged("the data is truncated"));
        }
        // Both offsets are within the chunk.
        let range = (first - start) as usize..(last - start) as usize;
        Ok(Bytes::from(bytes).slice(range))
    }
}

impl Ciphertext {
    /// Copies the next `length` bytes, because decryption happens in place.
    async fn take(&mut self, length: usize) -> Result<Vec<u8>, ReadFailure> {
        match self {
            Self::Inline(bytes) if bytes.len() == length => Ok(std::mem::take(bytes).into()),
            Self::Inline(_) => Err(damaged("the inline data has the wrong length")),
            Self::Blocks { reader, open } => {
                let mut taken = vec![0; length];
                let mut filled = 0;
                while let Some(space) = taken.get_mut(filled..).filter(|rest| !rest.is_empty()) {
                    if open
                        .as_ref()
                        .is_none_or(|(extent, _)| extent.from >= extent.to)
                    {
                        // Closed first, because a full node may need its space for the next block.
                        *open = None;
                        *open = reader.next().await?;
                    }
                    let Some((extent, block)) = open else {
                        return Err(damaged("the data is truncated"));
                    };
                    let mut copied = copy(extent, block, space);
                    if copied.is_err() {
                        *block = reader.renew(extent.block).await?;
                        copied = copy(extent, block, space);
                    }
                    filled += copied.map_err(|errno| {
                        runtime::error!("cannot read block {:?}: {errno}", extent.block.id);
                        ReadFailure::Error(ErrorCode::InternalError.into())
                    })?;
                }
                Ok(taken)
            }
        }
    }
}

/// Copies bytes from the front of `extent` and advances it. Returns the number copied.
fn copy(extent: &mut Extent, block: &OpenBlock, space: &mut [u8]) -> Result<usize, Errno> {
    let count = space
        .len()
        .min(extent.to.saturating_sub(extent.from) as usize);
    let space = space.get_mut(..count).unwrap_or_default();
    let copied = match block {
        OpenBlock::Bytes(bytes) => {
            let from = extent.from as usize;
            let bytes = bytes.get(from..from + count).ok_or(Errno::IO)?;
            space.copy_from_slice(bytes);
            count
        }
        OpenBlock::File(file) => read_at(file, space, u64::from(extent.from), count as u64)?.len(),
    };
    // At most the length of a block.
    extent.from += copied as u32;
    Ok(copied)
}

fn damaged(what: &str) -> ReadFailure {
    runtime::error!("cannot decrypt an object: {what}");
    ReadFailure::Error(S3Error::from(ErrorCode::InternalError))
}
