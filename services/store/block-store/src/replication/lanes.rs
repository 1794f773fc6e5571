//! Lanes: separate queues for the kinds of transfers, so that a small write does not wait behind a
//! large upload. Within a lane blocks go in order; the lanes of a node are served round-robin, one
//! part at a time.

use protocol::block::BLOCK_BYTES_MAX;
use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// Client blocks of up to this size are sent in one message, and bypass the windows.
pub(super) const SMALL_BYTES_MAX: u32 = 128 << 10;

/// The same for a volume, which divides large records into blocks of 48 KiB.
const SMALL_VOLUME_BYTES_MAX: u32 = 16 << 10;

/// The kind of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Small,
    /// Volume blocks, on which an application is waiting.
    Volume,
    /// Blocks below the full size: objects of a few megabytes, and the last blocks of larger ones.
    Medium,
    /// Full blocks.
    Bulk,
    /// Copies that no client is waiting for.
    Repair,
}

impl Lane {
    /// The lanes that carry client traffic.
    pub(super) const CLIENTS: [Self; 4] = [Self::Small, Self::Volume, Self::Medium, Self::Bulk];

    /// The lane of a client's block.
    pub(crate) fn of(length: u32, is_volume: bool) -> Self {
        match length {
            _ if is_volume && length > SMALL_VOLUME_BYTES_MAX => Self::Volume,
            ..=SMALL_BYTES_MAX => Self::Small,
            _ if u64::from(length) < BLOCK_BYTES_MAX => Self::Medium,
            _ => Self::Bulk,
        }
    }
}

/// One value for each lane.
#[derive(Default)]
pub(super) struct PerLane<T>([T; 5]);

impl<T> PerLane<T> {
    pub(super) fn get(&self, lane: Lane) -> &T {
        let [small, volume, medium, bulk, repair] = &self.0;
        match lane {
            Lane::Small => small,
            Lane::Volume => volume,
            Lane::Medium => medium,
            Lane::Bulk => bulk,
            Lane::Repair => repair,
        }
    }
}

/// Admits blocks in order, up to a total size of `BLOCKS` full blocks.
pub(super) struct Budget<const BLOCKS: usize>(Semaphore);

impl<const BLOCKS: usize> Default for Budget<BLOCKS> {
    fn default() -> Self {
        Self(Semaphore::new(BLOCKS * BLOCK_BYTES_MAX as usize))
    }
}

impl<const BLOCKS: usize> Budget<BLOCKS> {
    /// Waits for room for a block. The room is freed when the result is dropped.
    pub(super) async fn admit(&self, length: u32) -> Option<SemaphorePermit<'_>> {
        let bytes = length.clamp(1, BLOCK_BYTES_MAX as u32);
        self.0.acquire_many(bytes).await.ok()
    }
}

/// One lane to one node.
#[derive(Default)]
pub(super) struct LaneState {
    /// The blocks that are being sent: one is in transit while the node writes the other to disk.
    pub(super) budget: Budget<2>,
    /// The number of blocks waiting for `budget`.
    pub(super) length: Rc<Cell<usize>>,
    /// The bytes that the node has yet to forward for this one.
    pub(super) forward_bytes: Rc<Cell<usize>>,
    /// Held by the block whose parts are being sent.
    pub(super) sending: Mutex<()>,
    /// Held by the block whose parts are being requested.
    pub(super) fetching: Mutex<()>,
    /// When the node last accepted a block or a part.
    pub(super) last_progress: Cell<Option<Instant>>,
}
