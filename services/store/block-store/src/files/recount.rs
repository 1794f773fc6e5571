//! Detects block files that were added or removed externally. Periodically lists each directory and
//! recounts those that have changed. Extra disks are not listed, so that they can sleep; their
//! partitions are recounted when a read or a failure reveals a loss.

use crate::data_dir::DATA_DIRECTORY;
use crate::disk::Disk;
use crate::files::Files;
use crate::integrity::FileStamp;
use protocol::placement::PARTITIONS;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// Delay after startup, which gives the initial count time to finish.
const START_DELAY: Duration = Duration::from_secs(5);
/// The shortest pause between two directories, so that a round takes nine minutes.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The time per block of a longer round. Listing takes about a microsecond per block, so the CPU
/// time per hour is the same for all large stores.
const ROUND_MS_PER_BLOCK: u64 = 20;
/// Pause after each recount of a directory.
const RECOUNT_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until the store exits.
pub(crate) async fn recount<D: Disk>(files: Rc<Files<D>>) {
    tokio::time::sleep(START_DELAY).await;
    let mut stamps = BTreeMap::new();
    let mut partitions = (0..PARTITIONS).cycle();
    let mut last_scan = Instant::now();
    loop {
        let shared = &files.shared;
        let request = tokio::time::timeout(SCAN_INTERVAL, shared.count_needed.notified()).await;
        let pause_ms = shared.tallies.files() * ROUND_MS_PER_BLOCK / PARTITIONS as u64;
        if request.is_err() && last_scan.elapsed() >= Duration::from_millis(pause_ms) {
            last_scan = Instant::now();
            let next = partitions.next().and_then(|next| u8::try_from(next).ok());
            shared.partitions_to_count.borrow_mut().extend(next);
        }
        for partition in shared.data_dir.stale_partitions() {
            if files.count_partition(partition).is_err() {
                // The partition stays stale, so the next round tries again.
                break;
            }
            tokio::task::yield_now().await;
        }
        loop {
            let next = shared.partitions_to_count.borrow_mut().pop_first();
            let Some(partition) = next else { break };
            let directory = shared
                .data_dir
                .open_block_directory(DATA_DIRECTORY, partition)
                .await;
            let stat = directory.and_then(rustix::fs::fstat);
            let stamp = stat.as_ref().ok().map(FileStamp::from);
            if stamp.is_some() && stamps.get(&partition) == Some(&stamp) {
                continue;
            }
            if files.count_partition(partition).is_err() {
                // Descriptors or memory ran out. After any other error the store exits.
                shared.partitions_to_count.borrow_mut().insert(partition);
                break;
            }
            stamps.insert(partition, stamp);
            tokio::time::sleep(RECOUNT_INTERVAL).await;
        }
    }
}
