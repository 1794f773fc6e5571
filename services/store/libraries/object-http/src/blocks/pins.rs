//! The resources that an upload holds in block-store until metadata references its blocks: pins on
//! blocks, and files that are being written.
//!
//! Block-store keeps unreferenced blocks as long as the connection that created them pins them.
//! [`UploadResources`] records the pins and writers of one upload and releases them when it is
//! dropped, whether the object was written, the client disconnected or a digest was wrong. Calls
//! that create pins run in tasks that hold the resources, so no pin leaks if the upload ends before
//! the reply.

use super::Failure;
use protocol::block::{
    BlockAnswer, BlockCall, BlockError, BlockId, BlockLocation, BlockRef, Blocks, HashKey, LIST_MAX,
};
use runtime::{CallError, Client};
use std::cell::{Cell, RefCell};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// How long a release of pins waits for others that can share its call.
const UNPIN_DELAY: Duration = Duration::from_millis(20);
/// How often a new upload checks whether a stopping block-store has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One connection to the block-store. Its pins and writers end with it.
pub(crate) struct Connection {
    client: Client<Blocks>,
    /// See [`BlockError::Stopping`].
    is_stopping: Cell<bool>,
}

impl Connection {
    pub(crate) fn new(client: Client<Blocks>) -> Self {
        let is_stopping = Cell::new(false);
        Self {
            client,
            is_stopping,
        }
    }

    pub(crate) fn ended(&self) -> bool {
        self.client.ended()
    }

    /// Whether a new upload can use this connection. If block-store is stopping, this first waits
    /// for its exit, which its supervisor enforces.
    pub(crate) async fn is_usable(&self) -> bool {
        while self.is_stopping.get() && !self.ended() {
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
        !self.ended()
    }
}

/// Resources of a dropped upload that must be released.
struct Release {
    connection: Rc<Connection>,
    blocks: Vec<BlockRef>,
    writers: Vec<u64>,
}

/// The task that releases pins. It batches them, because one call per small upload would be
/// expensive.
#[derive(Clone)]
pub(crate) struct Pins {
    releases: mpsc::UnboundedSender<Release>,
}

impl Pins {
    /// Starts the task on this thread. It ends when the last handle is dropped.
    pub(crate) fn start() -> Self {
        let (releases, mut queue) = mpsc::unbounded_channel::<Release>();
        tokio::task::spawn_local(async move {
            while let Some(mut batch) = queue.recv().await {
                let (mut other, end) = (None, Instant::now() + UNPIN_DELAY);
                while other.is_none()
                    // Writers are limited, and hold disk space, so they do not wait.
                    && batch.writers.is_empty()
                    && batch.blocks.len() < LIST_MAX
                    && let Ok(Some(next)) = timeout_at(end, queue.recv()).await
                {
                    if Rc::ptr_eq(&next.connection, &batch.connection) {
                        batch.blocks.extend(next.blocks);
                        batch.writers.extend(next.writers);
                    } else {
                        other = Some(next);
                    }
                }
                for resources in [batch].into_iter().chain(other) {
                    release(resources).await;
                }
            }
        });
        Self { releases }
    }
}

/// Releases pins and writers. An error means that the connection has ended, which releases them as
/// well.
async fn release(resources: Release) {
    let client = &resources.connection.client;
    for writer in resources.writers {
        let _ = client.call(&BlockCall::Abandon { writer }, &[]).await;
    }
    for list in resources.blocks.chunks(LIST_MAX) {
        let blocks = list.to_vec();
        let _ = client.call(&BlockCall::Unpin { blocks }, &[]).await;
    }
}

/// A block file that is being written.
pub(crate) struct OpenWriter {
    /// The block's file: write-only, and initially empty.
    pub(crate) file: OwnedFd,
    number: u64,
    _permit: OwnedSemaphorePermit,
}

/// The resources that one upload holds on one connection.
pub(crate) struct UploadResources {
    connection: Rc<Connection>,
    pinned: RefCell<Vec<BlockRef>>,
    /// Files that are neither committed nor abandoned.
    writers: RefCell<Vec<u64>>,
    permits: Arc<Semaphore>,
    pins: Pins,
}

impl UploadResources {
    pub(crate) fn new(connection: Rc<Connection>, permits: Arc<Semaphore>, pins: Pins) -> Rc<Self> {
        Rc::new(Self {
            connection,
            pinned: RefCell::default(),
            writers: RefCell::default(),
            permits,
            pins,
        })
    }

    /// Whether the resources are lost because the connection ended.
    pub(crate) fn is_lost(&self) -> bool {
        self.connection.ended()
    }

    /// Sends a call that begins a block. If block-store is stopping, an upload that holds resources
    /// continues. Any other gets `NotSent`, and starts again on the next connection.
    async fn begin_block(&self, call: &BlockCall) -> Result<(BlockAnswer, Vec<OwnedFd>), Failure> {
        let connection = &self.connection;
        let (mut answer, mut descriptors) = connection.client.call(call, &[]).await?;
        if matches!(answer, Err(BlockError::Stopping)) {
            connection.is_stopping.set(true);
            if self.pinned.borrow().is_empty() && self.writers.borrow().is_empty() {
                return Err(CallError::NotSent.into());
            }
            (answer, descriptors) = connection.client.call(call, &[]).await?;
        }
        Ok((answer?, descriptors))
    }

    /// Creates a file for `length` bytes. Waits if this thread is at its limit of open writers.
    pub(crate) fn create(self: &Rc<Self>, length: u32) -> JoinHandle<Result<OpenWriter, Failure>> {
        let this = self.clone();
        tokio::task::spawn_local(async move {
            let permit = this.permits.clone().acquire_owned().await;
            let permit = permit.map_err(|_| Failure::UnexpectedReply("Create"))?;
            let (answer, mut descriptors) = this.begin_block(&BlockCall::Create { length }).await?;
            match (answer, descriptors.pop()) {
                (BlockAnswer::Created { writer }, Some(file)) => {
                    this.writers.borrow_mut().push(writer);
                    Ok(OpenWriter {
                        file,
                        number: writer,
                        _permit: permit,
                    })
                }
                _ => Err(Failure::UnexpectedReply("Create")),
            }
        })
    }

    /// Commits the file of `writer` as the block `id`. The descriptor is closed first, because
    /// block-store refuses a file that could still change.
    pub(crate) fn commit(
        self: &Rc<Self>,
        writer: OpenWriter,
        id: BlockId,
        key: HashKey,
        length: u32,
    ) -> JoinHandle<Result<BlockRef, Failure>> {
        let this = self.clone();
        let OpenWriter {
            file,
            number,
            _permit: permit,
        } = writer;
        drop(file);
        tokio::task::spawn_local(async move {
            let call = BlockCall::Commit {
                writer: number,
                id,
                key,
                length,
            };
            let answer = this.connection.client.call(&call, &[]).await;
            drop(permit);
            // The file is committed, refused and deleted, or lost with its connection. It needs to
            // be abandoned only if block-store says that it still exists.
            if !matches!(answer, Ok((Err(BlockError::StillOpen), _))) {
                this.writers.borrow_mut().retain(|open| *open != number);
            }
            match answer?.0? {
                BlockAnswer::Stored(block) => Ok(this.pin(block)),
                BlockAnswer::Done => Ok(this.pin(BlockRef {
                    id,
                    length,
                    place: BlockLocation::File,
                })),
                _ => Err(Failure::UnexpectedReply("Commit")),
            }
        })
    }

    /// Stores a small block.
    pub(crate) fn store(
        self: &Rc<Self>,
        id: BlockId,
        key: HashKey,
        bytes: Vec<u8>,
    ) -> JoinHandle<Result<BlockRef, Failure>> {
        let this = self.clone();
        tokio::task::spawn_local(async move {
            let call = BlockCall::Store { id, key, bytes };
            match this.begin_block(&call).await?.0 {
                BlockAnswer::Stored(block) => Ok(this.pin(block)),
                _ => Err(Failure::UnexpectedReply("Store")),
            }
        })
    }

    fn pin(&self, block: BlockRef) -> BlockRef {
        self.pinned.borrow_mut().push(block);
        block
    }
}

impl Drop for UploadResources {
    fn drop(&mut self) {
        let blocks = self.pinned.take();
        let writers = self.writers.take();
        if self.is_lost() || (blocks.is_empty() && writers.is_empty()) {
            return;
        }
        // This fails only when the thread exits, which also closes its connections.
        let _ = self.pins.releases.send(Release {
            connection: self.connection.clone(),
            blocks,
            writers,
        });
    }
}
