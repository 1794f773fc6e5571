//! Files in memory, to which the clients of a full node write their large blocks.

use protocol::block::{BLOCK_BYTES_MAX, BlockError};
use protocol::text::os_error;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Errno;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size of all files of uploads, in full blocks. While a block is sent, the store needs twice
/// its size in memory.
const UPLOAD_BLOCKS_MAX: usize = 5;
/// The same for volumes, which must not wait for slow uploads.
const VOLUME_BLOCKS_MAX: usize = 1;
/// How long a writer waits for the others. Shorter than client timeouts.
const WAIT_MAX: Duration = Duration::from_secs(45);

/// The memory for these files.
pub(super) struct MemoryFiles {
    uploads: Arc<Semaphore>,
    volumes: Arc<Semaphore>,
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
        let share = memory.clone().acquire_many_owned(length);
        let Ok(Ok(share)) = tokio::time::timeout(WAIT_MAX, share).await else {
            return Err(BlockError::TooManyWriters);
        };
        let file = memfd_create(c"block", MemfdFlags::CLOEXEC).map_err(failed)?;
        let writer = rustix::io::fcntl_dupfd_cloexec(&file, 0).map_err(failed)?;
        Ok((MemoryFile { file, share }, writer))
    }
}

impl MemoryFile {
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
