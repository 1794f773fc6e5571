//! Files in memory, through which the clients of a full node write and read large blocks.

use crate::limits::length_mismatch;
use protocol::block::{BLOCK_BYTES_MAX, BlockError};
use protocol::text::os_error;
use rustix::fs::{MemfdFlags, SeekFrom, memfd_create};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size of all files of uploads, in full blocks. While a block is sent, the store needs twice
/// its size in memory.
const UPLOAD_BLOCKS_MAX: usize = 5;
/// The same for volumes, which must not wait for slow uploads.
const VOLUME_BLOCKS_MAX: usize = 1;
/// The same for reads.
const READ_BLOCKS_MAX: usize = 8;
/// How long a client waits for the others. Shorter than client timeouts.
const WAIT_MAX: Duration = Duration::from_secs(45);

/// The memory for these files.
pub(super) struct MemoryFiles {
    uploads: Arc<Semaphore>,
    volumes: Arc<Semaphore>,
    reads: Arc<Semaphore>,
}

/// One file, and its share of that memory.
pub(super) struct MemoryFile {
    file: OwnedFd,
    share: OwnedSemaphorePermit,
}

impl MemoryFiles {
    pub(super) fn new() -> Self {
        let memory = |blocks| Arc::new(Semaphore::new(blocks * BLOCK_BYTES_MAX as usize));
        Self {
            uploads: memory(UPLOAD_BLOCKS_MAX),
            volumes: memory(VOLUME_BLOCKS_MAX),
            reads: memory(READ_BLOCKS_MAX),
        }
    }

    /// Creates a file for `length` bytes. Also returns a descriptor for the client, against whose
    /// memory limit the written pages count.
    pub(super) async fn create(
        &self,
        length: u32,
        is_volume: bool,
    ) -> Result<(MemoryFile, OwnedFd), BlockError> {
        let memory = match is_volume {
            true => &self.volumes,
            false => &self.uploads,
        };
        MemoryFile::create(memory, length, BlockError::TooManyWriters).await
    }

    /// Waits for `length` bytes of memory, and only then runs `fetch`. Returns the two descriptors of
    /// [`protocol::block::BlockAnswer::File`]. Readers share no file, because it is writable.
    pub(super) async fn lend(
        &self,
        length: u32,
        fetch: impl Future<Output = Result<Vec<u8>, BlockError>>,
    ) -> Result<Vec<OwnedFd>, BlockError> {
        let (own, file) = MemoryFile::create(&self.reads, length, BlockError::Full).await?;
        own.fill(&fetch.await?)?;
        let (watched, pipe) =
            pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).map_err(failed)?;
        let watched = Receiver::from_owned_fd_unchecked(watched)
            .map_err(|error| failed(Errno::from_io_error(&error).unwrap_or(Errno::IO)))?;
        tokio::task::spawn_local(own.free_when_closed(watched));
        Ok(vec![pipe, file])
    }
}

impl MemoryFile {
    /// Also returns a descriptor for the client. Fails with `busy` after [`WAIT_MAX`].
    async fn create(
        memory: &Arc<Semaphore>,
        length: u32,
        busy: BlockError,
    ) -> Result<(Self, OwnedFd), BlockError> {
        let share = memory.clone().acquire_many_owned(length);
        let Ok(Ok(share)) = tokio::time::timeout(WAIT_MAX, share).await else {
            return Err(busy);
        };
        let file = memfd_create(c"block", MemfdFlags::CLOEXEC).map_err(failed)?;
        let duplicate = rustix::io::fcntl_dupfd_cloexec(&file, 0).map_err(failed)?;
        Ok((Self { file, share }, duplicate))
    }

    fn fill(&self, bytes: &[u8]) -> Result<(), BlockError> {
        if bytes.len() != self.share.num_permits() {
            return Err(length_mismatch(bytes.len(), self.share.num_permits()));
        }
        // Not pwrite(2), which the simulation treats as a write to the disk.
        if rustix::io::write(&self.file, bytes).map_err(failed)? != bytes.len() {
            return Err(failed(Errno::NOMEM));
        }
        rustix::fs::seek(&self.file, SeekFrom::Start(0)).map_err(failed)?;
        Ok(())
    }

    async fn free_when_closed(self, pipe: Receiver) {
        let _ = pipe.readable().await;
        // The pages count against the store's memory limit, even if the client keeps the file open.
        let _ = rustix::fs::ftruncate(&self.file, 0);
    }

    /// Copies the first `length` bytes, so that the client cannot change them any more.
    pub(super) fn read(&self, length: u32) -> Result<Vec<u8>, BlockError> {
        let mut bytes = vec![0; self.share.num_permits().min(length as usize)];
        let read = rustix::io::pread(&self.file, bytes.as_mut_slice(), 0).map_err(failed)?;
        match read == length as usize {
            true => Ok(bytes),
            false => Err(BlockError::Damaged),
        }
    }
}

fn failed(errno: Errno) -> BlockError {
    BlockError::Disk(format!("a file in memory: {}", os_error(&errno)))
}
