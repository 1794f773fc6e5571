//! Transient blocks: blocks from other nodes that a full disk cannot keep. Each is a temporary file
//! that lasts as long as its readers need it.

use crate::data_dir::DATA_DIRECTORY;
use crate::disk::{Disk, DiskFile};
use crate::files::Files;
use crate::limits::length_mismatch;
use crate::shared::Shared;
use protocol::block::BlockError;
use protocol::text::os_error;
use rustix::fs::OFlags;
use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

/// How long a read waits for other readers to free space. Longer than the frontends' block cache
/// TTL, and shorter than client timeouts.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between two checks for free space.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The space for transient blocks.
pub(crate) struct TransientSpace {
    /// Serializes reservations, so that each takes the earlier ones into account.
    lock: Semaphore,
    /// Bytes reserved for blocks that are not written yet.
    reserved: Cell<u64>,
    /// Time of the last write of a transient block.
    last_write: Cell<Option<Instant>>,
}

impl Default for TransientSpace {
    fn default() -> Self {
        Self {
            lock: Semaphore::new(1),
            reserved: Cell::new(0),
            last_write: Cell::new(None),
        }
    }
}

impl TransientSpace {
    /// Whether a current reader may free space soon.
    fn may_free_space(&self) -> bool {
        let is_recent = |last_write: Instant| last_write.elapsed() < RESERVE_TIMEOUT;
        self.reserved.get() > 0 || self.last_write.get().is_some_and(is_recent)
    }
}

/// Space reserved for one block, until this is dropped.
pub(crate) struct SpaceReservation<'a> {
    transient: &'a TransientSpace,
    bytes: u64,
}

impl Drop for SpaceReservation<'_> {
    fn drop(&mut self) {
        let reserved = &self.transient.reserved;
        reserved.set(reserved.get() - self.bytes);
    }
}

/// A block held in `writing/` for pending reads. Dropping this unlinks the file; the space is free
/// once the last reader has closed its descriptor.
///
/// It does not count as a block of this store: no tally includes it, it is not reported to other
/// nodes, and it is not synced. The next start removes files left by a crash.
pub(crate) struct TransientBlock {
    shared: Rc<Shared>,
    number: u64,
    length: u32,
}

impl TransientBlock {
    /// Reopens the file read-only, so that each reader has its own offset and read-ahead. Fails if
    /// `length` does not match.
    pub(crate) async fn open(&self, length: u32) -> Result<OwnedFd, BlockError> {
        if length != self.length {
            return Err(length_mismatch(self.length, length));
        }
        let data_dir = &self.shared.data_dir;
        let opened = data_dir.open_temporary(self.number, OFlags::RDONLY).await;
        opened.map_err(self.shared.on_error("opening a transient block"))
    }
}

impl Drop for TransientBlock {
    fn drop(&mut self) {
        if let Err(errno) = self.shared.data_dir.remove_temporary(self.number) {
            runtime::warn!(
                "cannot remove blocks/writing/{}: {}",
                self.number,
                os_error(&errno)
            );
        }
    }
}

impl<D: Disk> Files<D> {
    /// Reserves space for a transient block of `length` bytes (see
    /// [`DiskSpace::free_bytes_for_transients`](crate::shared::DiskSpace)). Called before the block
    /// is requested, so that no block waits in memory.
    ///
    /// Fails with [`BlockError::Full`]: at once if no current reader could free space, otherwise
    /// after [`RESERVE_TIMEOUT`].
    pub(crate) async fn reserve_transient(
        &self,
        length: u32,
    ) -> Result<SpaceReservation<'_>, BlockError> {
        let (transient, bytes) = (&self.transient, u64::from(length));
        let reserved = async {
            let _permit = transient.lock.acquire().await;
            loop {
                let total = transient.reserved.get() + bytes;
                if self.shared.space()?.free_bytes_for_transients >= total {
                    transient.reserved.set(total);
                    return Ok(SpaceReservation { transient, bytes });
                }
                if !transient.may_free_space() {
                    return Err(BlockError::Full);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let reserved = timeout(RESERVE_TIMEOUT, reserved).await;
        reserved.unwrap_or(Err(BlockError::Full))
    }

    /// Writes a verified block for pending reads. If the store dies, the next start removes the
    /// file.
    ///
    /// Fails if the block is larger than the reservation.
    pub(crate) async fn write_transient(
        &self,
        reservation: SpaceReservation<'_>,
        bytes: Vec<u8>,
    ) -> Result<TransientBlock, BlockError> {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        if u64::from(length) > reservation.bytes {
            return Err(length_mismatch(length, reservation.bytes));
        }
        let number = self.next_number(DATA_DIRECTORY);
        let file = self.shared.data_dir.create_temporary(number).await;
        let file = file.map_err(self.shared.on_error("creating a file"))?;
        let transient = TransientBlock {
            shared: self.shared.clone(),
            number,
            length,
        };
        let (written, _) = self.disk.adopt(file).write_at(bytes, 0).await;
        written.map_err(self.shared.on_error("writing a block"))?;
        self.transient.last_write.set(Some(Instant::now()));
        // From here on the file system itself counts the bytes as used.
        drop(reservation);
        Ok(transient)
    }
}
