//! Blocks: writing them for uploads and reading them for responses.

mod cache;
mod pins;
mod reader;
mod writer;

pub(crate) use pins::Pins;
use pins::{Connection, UploadResources};
pub use reader::{Extent, ReadFailure, Reader, copy_into};
pub(crate) use reader::{find_part, for_each_chunk, overlaps, read_at};
pub use writer::{BlockWriter, Hold, StoredData};

use crate::limits::{UNAVAILABLE_TIMEOUT, WRITERS_MAX};
use bytes::Bytes;
use cache::BlockCache;
use protocol::block::{BlockAnswer, BlockCall, BlockError, BlockRef, Blocks};
use runtime::{Bus, CallError, Link};
use s3_wire::error::{ErrorCode, S3Error};
use std::cell::RefCell;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// The service's name in its manifest.
const SERVICE: &str = "block-store";
/// The pause between two attempts while block-store restarts.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// One thread's connection to block-store.
pub struct BlockLink {
    link: Link<Blocks>,
    current: RefCell<Option<Rc<Connection>>>,
    /// Limits the block files that all uploads of this thread write at the same time.
    writers: Arc<Semaphore>,
    pins: Pins,
    cache: BlockCache,
}

/// An open block.
#[derive(Clone)]
pub enum OpenBlock {
    /// A file that contains exactly this block. Its offset is undefined.
    File(Rc<BlockFile>),
    /// The bytes of the block.
    Bytes(Bytes),
}

/// The descriptors of [`BlockAnswer::File`].
#[derive(Debug)]
pub struct BlockFile {
    file: OwnedFd,
    /// For a file in block-store's memory, which lasts until this pipe is closed.
    pipe: Option<OwnedFd>,
}

impl AsFd for BlockFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

#[cfg(test)]
impl From<std::fs::File> for BlockFile {
    fn from(file: std::fs::File) -> Self {
        let (file, pipe) = (file.into(), None);
        Self { file, pipe }
    }
}

/// Why a block could not be stored or opened.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Block-store refused the call.
    #[error(transparent)]
    Store(#[from] BlockError),
    /// The call got no reply.
    #[error(transparent)]
    Call(#[from] CallError),
    /// Block-store sent a reply of the wrong kind.
    #[error("unexpected reply to {0}")]
    UnexpectedReply(&'static str),
    /// Writing to the block's file failed.
    #[error("cannot write a block: {0}")]
    Write(rustix::io::Errno),
}

impl From<Failure> for S3Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Store(BlockError::Full) | Failure::Write(rustix::io::Errno::NOSPC) => {
                ErrorCode::InsufficientStorage.into()
            }
            Failure::Store(BlockError::TooManyWriters) => ErrorCode::SlowDown.into(),
            Failure::Store(
                BlockError::Disk(_) | BlockError::TooFewCopies(_) | BlockError::Stopping,
            )
            | Failure::Call(_)
            | Failure::Write(_) => {
                runtime::warn!("block-store: {failure}");
                ErrorCode::ServiceUnavailable.into()
            }
            Failure::Store(_) | Failure::UnexpectedReply(_) => {
                runtime::error!("block-store: {failure}");
                ErrorCode::InternalError.into()
            }
        }
    }
}

impl BlockLink {
    /// Connects lazily, on the first call. The bus grants only the calls of `scope`.
    /// `cached_bytes_max` limits the cache of open blocks.
    pub(crate) fn new(bus: Bus, scope: &'static str, pins: Pins, cached_bytes_max: usize) -> Self {
        Self {
            link: Link::in_scope(bus, SERVICE, scope),
            current: RefCell::default(),
            writers: Arc::new(Semaphore::new(WRITERS_MAX)),
            pins,
            cache: BlockCache::new(cached_bytes_max),
        }
    }

    /// Advances the clock to `now_s` and removes expired blocks from the cache.
    pub(crate) fn tick(&self, now_s: u64) {
        self.cache.tick(now_s);
    }

    /// The current connection. An upload stays on the connection that it started on, because its
    /// writers and pins end with that connection.
    async fn connection(&self) -> Result<Rc<Connection>, Failure> {
        let current = self.current.borrow().clone();
        if let Some(current) = current
            && current.is_usable().await
        {
            return Ok(current);
        }
        let client = self.link.client().await?;
        // Uploads that waited together must share one state for the new connection.
        let current = self.current.borrow().clone();
        let connection = current.filter(|current| !current.ended());
        let connection = connection.unwrap_or_else(|| Rc::new(Connection::new(client)));
        *self.current.borrow_mut() = Some(connection.clone());
        Ok(connection)
    }

    /// Begins an upload on the current connection.
    async fn resources(&self) -> Result<Rc<UploadResources>, Failure> {
        let connection = self.connection().await?;
        Ok(UploadResources::new(
            connection,
            self.writers.clone(),
            self.pins.clone(),
        ))
    }

    /// Opens `block`, which metadata has returned for the current request. `next` is the block that
    /// will be opened after it. `recheck` means that an earlier read failed, see
    /// [`BlockCall::Open`]. Waits if block-store is restarting.
    pub async fn open(
        &self,
        block: BlockRef,
        next: Option<BlockRef>,
        recheck: bool,
    ) -> Result<OpenBlock, Failure> {
        if recheck {
            self.cache.remove(&block);
        } else if let Some(open) = self.cache.get(&block) {
            return Ok(open);
        }
        let call = BlockCall::Open {
            block,
            next,
            recheck,
        };
        let open = self.request_block(call, &block).await?;
        // Other readers may be waiting for block-store's memory.
        if !matches!(&open, OpenBlock::File(file) if file.pipe.is_some()) {
            self.cache.insert(&block, &open);
        }
        Ok(open)
    }

    async fn request_block(&self, call: BlockCall, block: &BlockRef) -> Result<OpenBlock, Failure> {
        let deadline = Instant::now() + UNAVAILABLE_TIMEOUT;
        loop {
            let (answer, mut descriptors) = self.link.repeat(&call).await?;
            let file = descriptors.pop();
            match (answer, file) {
                (Ok(BlockAnswer::File { length }), Some(file)) if length == block.length => {
                    let pipe = descriptors.pop();
                    return Ok(OpenBlock::File(Rc::new(BlockFile { file, pipe })));
                }
                (Ok(BlockAnswer::Bytes(bytes)), None)
                    if u32::try_from(bytes.len()) == Ok(block.length) =>
                {
                    return Ok(OpenBlock::Bytes(bytes.into()));
                }
                (Ok(_), _) => return Err(Failure::UnexpectedReply("Open")),
                (Err(BlockError::Disk(_)), _) if Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                (Err(error), _) => return Err(Failure::Store(error)),
            }
        }
    }
}
