//! The disk space that blocks occupy, for a store with a configured capacity.
//!
//! [`Layout`](crate::layout::Layout) reports each change of a file. The files that exist at the
//! start are measured in the background, and until then the total is too low.

use crate::disk::Disk;
use crate::layout::PackKind;
use crate::store::Store;
use protocol::block::BlockId;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The interval between two measurements of all files. They correct the total after something other
/// than this store has changed files.
const MEASURE_EVERY: Duration = Duration::from_secs(24 * 3_600);
/// The delay after a failed measurement.
const AGAIN_AFTER: Duration = Duration::from_secs(60);

/// A file or a group of files whose size is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Occupant {
    /// The files of the blocks in a partition.
    Partition(u8),
    /// A pack, without its holes.
    Pack(PackKind, u32),
    /// A file that is being written, with the size that it will have.
    Writing(u64),
}

/// The capacity, and the space in use.
#[derive(Debug)]
pub(crate) struct Occupancy {
    pub(crate) capacity_bytes: u64,
    used_bytes: u64,
    bytes: BTreeMap<Occupant, u64>,
    /// The files that the measurement in progress has yet to add.
    unmeasured: BTreeSet<BlockId>,
}

impl Occupancy {
    pub(crate) fn new(capacity_bytes: u64) -> Self {
        Self {
            capacity_bytes,
            used_bytes: 0,
            bytes: BTreeMap::new(),
            unmeasured: BTreeSet::new(),
        }
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.used_bytes)
    }

    /// Sets the size of an occupant; 0 removes it.
    pub(crate) fn set(&mut self, occupant: Occupant, bytes: u64) {
        let before = match bytes {
            0 => self.bytes.remove(&occupant),
            _ => self.bytes.insert(occupant, bytes),
        };
        self.used_bytes = (self.used_bytes + bytes).saturating_sub(before.unwrap_or(0));
    }

    /// Counts the new file of a block, or with a negative size a removed one.
    pub(crate) fn count_file(&mut self, id: &BlockId, bytes: i64) {
        if !self.unmeasured.contains(id) {
            let partition = Occupant::Partition(id.partition());
            let before = self.bytes.get(&partition).copied().unwrap_or(0);
            self.set(partition, before.saturating_add_signed(bytes));
        }
    }
}

impl<D: Disk> Store<D> {
    /// Runs for as long as the store does, if it has a capacity.
    pub(crate) async fn run_occupancy_measurements(self: Rc<Self>) {
        while self.shared.layout.occupancy.is_some() {
            let pause = match self.measure_occupancy().await {
                Ok(()) => MEASURE_EVERY,
                Err(errno) => {
                    runtime::warn!("the space that blocks occupy cannot be measured: {errno}");
                    AGAIN_AFTER
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Measures all files. Other calls are served between any two.
    pub(crate) async fn measure_occupancy(&self) -> Result<(), Errno> {
        let layout = &self.shared.layout;
        let Some(occupancy) = &layout.occupancy else {
            return Ok(());
        };
        for kind in [PackKind::Placed, PackKind::Named] {
            for number in layout.packs(kind)? {
                layout.measure_pack(kind, number);
                tokio::task::yield_now().await;
            }
        }
        for partition in 0..=u8::MAX {
            let ids = layout.blocks(partition)?;
            occupancy.borrow_mut().unmeasured = ids.iter().copied().collect();
            occupancy
                .borrow_mut()
                .set(Occupant::Partition(partition), 0);
            for id in ids {
                occupancy.borrow_mut().unmeasured.remove(&id);
                let bytes = layout.occupied_by_block(&id);
                occupancy.borrow_mut().count_file(&id, bytes);
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}
