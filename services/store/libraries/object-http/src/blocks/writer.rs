//! Splits an upload into blocks and stores each while the next one arrives. Holds at most
//! [`WRITE_BYTES`] in memory.

use super::Failure;
use super::pins::{OpenWriter, UploadResources};
use crate::limits::{COMMIT_WAIT_MAX, COMMITS_MAX, SLOW_COMMITS_MAX, WRITE_BYTES};
use crate::worker::Worker;
use protocol::block::{BLOCK_BYTES_MAX, BlockId, BlockRef, HashKey, PACKED_BYTES_MAX};
use protocol::metadata::{Content, INLINE_BYTES_MAX};
use runtime::CallError;
use rustix::io::Errno;
use s3_wire::error::{ErrorCode, S3Error};
use std::collections::VecDeque;
use std::rc::Rc;
use tokio::task::JoinHandle;

/// The maximum number of attempts for the first block if block-store restarts. Retrying is safe,
/// because nothing is stored yet.
const ATTEMPTS_MAX: u32 = 5;

/// Stores the bytes of one object or part.
pub struct BlockWriter {
    worker: Rc<Worker>,
    key: HashKey,
    /// The number of bytes not yet assigned to a block.
    unassigned_bytes: u64,
    /// Whether the body may be shorter than announced.
    open_ended: bool,
    /// Whether a small object may be stored in its metadata row.
    may_inline: bool,
    resources: Option<Rc<UploadResources>>,
    current: Current,
    /// Blocks that are being written to disk, oldest first.
    placing: VecDeque<JoinHandle<Result<BlockRef, Failure>>>,
    blocks: Vec<BlockRef>,
}

enum Current {
    None,
    /// Data that is packed or inlined because it is too small for a file of its own.
    Small {
        bytes: Vec<u8>,
        length: usize,
    },
    /// Boxed, because a hasher takes 2 KiB and most writers never need one.
    File(Box<BlockFile>),
}

struct BlockFile {
    writer: OpenWriter,
    hasher: blake3::Hasher,
    /// Bytes that are not yet hashed or written.
    pending: Vec<u8>,
    length: u32,
    left: usize,
}

/// The stored bytes of an upload.
pub struct StoredData {
    /// The content; never [`Content::Parts`].
    pub content: Content,
    /// Protects the blocks from garbage collection.
    pub hold: Hold,
}

/// Pins on blocks that metadata does not reference yet. Drop this after metadata has replied.
#[derive(Default)]
pub struct Hold {
    resources: Option<Rc<UploadResources>>,
}

impl Hold {
    /// Whether the hold has no pins, as with inline content.
    pub fn is_empty(&self) -> bool {
        self.resources.is_none()
    }

    /// Whether the pins are lost because the connection to block-store ended. Garbage collection
    /// may have removed the blocks, so they must not enter metadata, and a write that happened
    /// meanwhile must not be acknowledged.
    pub fn is_lost(&self) -> bool {
        self.resources
            .as_ref()
            .is_some_and(|resources| resources.is_lost())
    }
}

impl BlockWriter {
    /// Creates a writer for exactly `bytes` bytes; `key` is the hash key of the bucket.
    pub fn new(worker: &Rc<Worker>, key: HashKey, bytes: u64, may_inline: bool) -> Self {
        Self {
            worker: worker.clone(),
            key,
            unassigned_bytes: bytes,
            open_ended: false,
            may_inline: may_inline && bytes <= INLINE_BYTES_MAX as u64,
            resources: None,
            current: Current::None,
            placing: VecDeque::new(),
            blocks: Vec::new(),
        }
    }

    /// Creates a writer for an object of unknown length, up to `bytes_max` bytes. The object's last
    /// blocks are packed.
    pub fn open_ended(worker: &Rc<Worker>, key: HashKey, bytes_max: u64) -> Self {
        Self {
            open_ended: true,
            may_inline: true,
            ..Self::new(worker, key, bytes_max, false)
        }
    }

    /// Writes the next bytes.
    ///
    /// # Errors
    /// `InsufficientStorage`, `ServiceUnavailable`, `IncompleteBody` for more bytes than announced.
    pub async fn write(&mut self, mut data: &[u8]) -> Result<(), S3Error> {
        while !data.is_empty() {
            if matches!(self.current, Current::None) {
                self.begin_block().await?;
            }
            let (taken, is_full) = match &mut self.current {
                Current::None => return Err(ErrorCode::IncompleteBody.into()),
                Current::Small { bytes, length } => {
                    let count = data.len().min(length.saturating_sub(bytes.len()));
                    bytes.extend_from_slice(data.get(..count).unwrap_or_default());
                    (count, bytes.len() == *length)
                }
                Current::File(block) => {
                    let count = data.len().min(block.left);
                    block.append(data.get(..count).unwrap_or_default())?;
                    (count, block.left == 0)
                }
            };
            if taken == 0 {
                return Err(ErrorCode::IncompleteBody.into());
            }
            data = data.get(taken..).unwrap_or_default();
            if is_full {
                self.end_block().await?;
            }
        }
        Ok(())
    }

    /// Waits until every block is on disk.
    ///
    /// # Errors
    /// As [`BlockWriter::write`]; `IncompleteBody` for fewer bytes than announced.
    pub async fn finish(mut self) -> Result<StoredData, S3Error> {
        if self.open_ended {
            self.close().await?;
        }
        if self.may_inline {
            let bytes = match std::mem::replace(&mut self.current, Current::None) {
                Current::Small { bytes, .. } => bytes,
                Current::None | Current::File(_) => Vec::new(),
            };
            return Ok(StoredData {
                content: Content::Inline(bytes),
                hold: Hold::default(),
            });
        }
        if self.unassigned_bytes > 0 || !matches!(self.current, Current::None) {
            return Err(ErrorCode::IncompleteBody.into());
        }
        while !self.placing.is_empty() {
            self.wait_for_oldest().await?;
        }
        let hold = Hold {
            resources: self.resources,
        };
        Ok(StoredData {
            content: Content::Blocks(self.blocks),
            hold,
        })
    }

    /// Ends an object whose length was not known in advance.
    async fn close(&mut self) -> Result<(), S3Error> {
        self.unassigned_bytes = 0;
        let inline = self.resources.is_none() && self.placing.is_empty() && self.blocks.is_empty();
        match std::mem::replace(&mut self.current, Current::None) {
            Current::Small { bytes, length } if inline && bytes.len() <= INLINE_BYTES_MAX => {
                self.current = Current::Small { bytes, length };
                return Ok(());
            }
            Current::Small { bytes, .. } => self.store(bytes).await?,
            // The body ended early: a file is only started for a block that should be full.
            Current::File(_) => return Err(ErrorCode::MalformedPOSTRequest.into()),
            Current::None if inline => return Ok(()),
            Current::None => {}
        }
        self.may_inline = false;
        Ok(())
    }

    async fn begin_block(&mut self) -> Result<(), S3Error> {
        // If the length is unknown, blocks near the size limit are packed, not stored as files.
        let is_near_limit = self.open_ended && self.unassigned_bytes < 2 * BLOCK_BYTES_MAX;
        let length = match is_near_limit {
            true => self.unassigned_bytes.min(PACKED_BYTES_MAX as u64),
            false => self.unassigned_bytes.min(BLOCK_BYTES_MAX),
        };
        self.unassigned_bytes -= length;
        if length == 0 {
            return Ok(());
        }
        // Neither cast truncates: a block is at most 4 MiB.
        let (left, length) = (length as usize, length as u32);
        if left <= PACKED_BYTES_MAX {
            self.current = Current::Small {
                bytes: Vec::with_capacity(left),
                length: left,
            };
            return Ok(());
        }
        let writer = self.create(length).await?;
        let hasher = blake3::Hasher::new_keyed(&self.key.0);
        self.current = Current::File(Box::new(BlockFile {
            writer,
            hasher,
            pending: Vec::with_capacity(left.min(WRITE_BYTES)),
            length,
            left,
        }));
        Ok(())
    }

    async fn end_block(&mut self) -> Result<(), S3Error> {
        match std::mem::replace(&mut self.current, Current::None) {
            Current::None => Ok(()),
            // The bytes remain in memory until `finish`.
            small @ Current::Small { .. }
                if self.may_inline && (!self.open_ended || self.unassigned_bytes == 0) =>
            {
                self.current = small;
                Ok(())
            }
            Current::Small { bytes, .. } => self.store(bytes).await,
            Current::File(block) => {
                let BlockFile {
                    writer,
                    hasher,
                    length,
                    ..
                } = *block;
                let id = BlockId(*hasher.finalize().as_bytes());
                let resources = self.resources.clone().ok_or(ErrorCode::InternalError)?;
                self.placing
                    .push_back(resources.commit(writer, id, self.key, length));
                self.limit_commits().await
            }
        }
    }

    /// Applies backpressure to the client when disks or network links are slow. This also limits
    /// the dirty pages of this upload in the page cache.
    async fn limit_commits(&mut self) -> Result<(), S3Error> {
        while self.placing.len() > SLOW_COMMITS_MAX {
            self.wait_for_oldest().await?;
        }
        let deadline = tokio::time::Instant::now() + COMMIT_WAIT_MAX;
        while self.placing.len() > COMMITS_MAX
            && let Ok(placed) = tokio::time::timeout_at(deadline, self.wait_for_oldest()).await
        {
            placed?;
        }
        Ok(())
    }

    async fn wait_for_oldest(&mut self) -> Result<(), S3Error> {
        if let Some(task) = self.placing.front_mut() {
            let placed = task.await.map_err(|_| ErrorCode::InternalError)?;
            self.placing.pop_front();
            self.blocks.push(placed?);
        }
        Ok(())
    }

    /// Whether block-store holds nothing from this upload yet, so that the upload can start again
    /// on another connection.
    fn has_stored_nothing(&self) -> bool {
        self.blocks.is_empty() && self.placing.is_empty()
    }

    async fn create(&mut self, length: u32) -> Result<OpenWriter, S3Error> {
        let mut attempts = 0;
        loop {
            let resources = self.resources().await?;
            let created = resources
                .create(length)
                .await
                .map_err(|_| ErrorCode::InternalError)?;
            attempts += 1;
            match created {
                Err(Failure::Call(CallError::NotSent | CallError::Lost))
                    if self.has_stored_nothing() && attempts < ATTEMPTS_MAX =>
                {
                    self.resources = None;
                }
                other => return other.map_err(S3Error::from),
            }
        }
    }

    async fn store(&mut self, bytes: Vec<u8>) -> Result<(), S3Error> {
        let id = BlockId(*blake3::keyed_hash(&self.key.0, &bytes).as_bytes());
        if !self.has_stored_nothing() {
            // The last block of a larger object is written in parallel with the block before it.
            let resources = self.resources().await?;
            self.placing.push_back(resources.store(id, self.key, bytes));
            return Ok(());
        }
        let mut attempts = 0;
        loop {
            let resources = self.resources().await?;
            let stored = resources.store(id, self.key, bytes.clone());
            attempts += 1;
            match stored.await.map_err(|_| ErrorCode::InternalError)? {
                // Storing the same bytes twice is safe: garbage collection removes the unreferenced
                // copy.
                Err(Failure::Call(CallError::NotSent | CallError::Lost))
                    if attempts < ATTEMPTS_MAX =>
                {
                    self.resources = None;
                }
                other => {
                    self.blocks.push(other?);
                    return Ok(());
                }
            }
        }
    }

    async fn resources(&mut self) -> Result<Rc<UploadResources>, S3Error> {
        if let Some(resources) = &self.resources {
            return Ok(resources.clone());
        }
        let resources = self.worker.blocks.resources().await?;
        self.resources = Some(resources.clone());
        Ok(resources)
    }
}

impl BlockFile {
    /// Appends bytes, at most as many as the block has left.
    fn append(&mut self, mut data: &[u8]) -> Result<(), Failure> {
        while !data.is_empty() {
            let (now, later) = data.split_at(data.len().min(WRITE_BYTES - self.pending.len()));
            self.pending.extend_from_slice(now);
            (data, self.left) = (later, self.left.saturating_sub(now.len()));
            if self.pending.len() == WRITE_BYTES || self.left == 0 {
                self.write_pending()?;
            }
        }
        Ok(())
    }

    /// Writes into the page cache, so it blocks only if the kernel throttles the writer.
    fn write_pending(&mut self) -> Result<(), Failure> {
        self.hasher.update(&self.pending);
        let mut rest = self.pending.as_slice();
        while !rest.is_empty() {
            match rustix::io::write(&self.writer.file, rest) {
                Err(Errno::INTR) => {}
                Err(errno) => return Err(Failure::Write(errno)),
                Ok(0) => return Err(Failure::Write(Errno::IO)),
                Ok(written) => rest = rest.get(written..).unwrap_or_default(),
            }
        }
        self.pending.clear();
        Ok(())
    }
}
