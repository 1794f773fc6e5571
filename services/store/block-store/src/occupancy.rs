//! The disk space that blocks occupy, for a store with a configured capacity.
//!
//! [`DataDir`](crate::data_dir::DataDir) reports each change of a file. The files that exist at
//! startup are measured in the background, and until then the total is too low.

use crate::data_dir::PackKind;
use crate::disk::Disk;
use crate::store::Store;
use protocol::block::BlockId;
use protocol::text::os_error;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The interval between full measurements, which correct the total after external file changes.
/// A recount that finds such a change also starts one.
const MEASURE_INTERVAL: Duration = Duration::from_secs(28 * 24 * 3_600);
/// The minimum pause between two measurements.
const PAUSE_MIN: Duration = Duration::from_secs(60);

/// A file or a group of files whose size is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpaceUser {
    /// The block files of a partition.
    Partition(u8),
    /// A pack, without its holes.
    Pack(PackKind, u32),
    /// A file that is being written, with the size that it will have.
    Temporary(u64),
}

/// The capacity, and the space in use.
#[derive(Debug)]
pub(crate) struct Occupancy {
    pub(crate) capacity_bytes: u64,
    used_bytes: u64,
    bytes: BTreeMap<SpaceUser, u64>,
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

    /// Sets the size of `user`; 0 removes it.
    pub(crate) fn set(&mut self, user: SpaceUser, bytes: u64) {
        let previous = match bytes {
            0 => self.bytes.remove(&user),
            _ => self.bytes.insert(user, bytes),
        };
        self.used_bytes = (self.used_bytes + bytes).saturating_sub(previous.unwrap_or(0));
    }

    /// Accounts for a new block file, or for a removed one if `bytes` is negative.
    pub(crate) fn count_file(&mut self, id: &BlockId, bytes: i64) {
        if !self.unmeasured.contains(id) {
            let partition = SpaceUser::Partition(id.partition());
            let previous = self.bytes.get(&partition).copied().unwrap_or(0);
            self.set(partition, previous.saturating_add_signed(bytes));
        }
    }
}

impl<D: Disk> Store<D> {
    /// Measures periodically until the store exits. Returns at once if no capacity is configured.
    pub(crate) async fn run_occupancy_measurements(self: Rc<Self>) {
        while self.shared.data_dir.occupancy.is_some() {
            let measured = self.measure_occupancy().await.inspect_err(|errno| {
                runtime::warn!(
                    "cannot measure the disk usage of blocks: {}",
                    os_error(errno)
                );
            });
            tokio::time::sleep(PAUSE_MIN).await;
            if measured.is_ok() {
                let needed = self.shared.measurement_needed.notified();
                let _ = tokio::time::timeout(MEASURE_INTERVAL, needed).await;
            }
        }
    }

    /// Measures all files. Yields to other calls after each file.
    pub(crate) async fn measure_occupancy(&self) -> Result<(), Errno> {
        let data_dir = &self.shared.data_dir;
        let Some(occupancy) = &data_dir.occupancy else {
            return Ok(());
        };
        for kind in [PackKind::Standalone, PackKind::Indexed] {
            for number in data_dir.packs(kind)? {
                data_dir.measure_pack(kind, number);
                tokio::task::yield_now().await;
            }
        }
        for partition in 0..=u8::MAX {
            let ids = data_dir.blocks(partition)?;
            occupancy.borrow_mut().unmeasured = ids.iter().copied().collect();
            occupancy
                .borrow_mut()
                .set(SpaceUser::Partition(partition), 0);
            for id in ids {
                occupancy.borrow_mut().unmeasured.remove(&id);
                let bytes = data_dir.block_usage(&id);
                occupancy.borrow_mut().count_file(&id, bytes);
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}
