//! The scrub of extra disks. At the pace of the data directory's scrub, a large hard disk would
//! never spin down. So each is read every three weeks at a higher rate, one disk at a time, and a
//! restart continues where the scrub was.

use super::Store;
use super::scrub::{BYTES_PER_SECOND_AFTER_DAMAGE, scrub_blocks};
use crate::check::{Checks, Throttle};
use crate::data_dir::{DiskNumber, ExtraDisk};
use crate::disk::{Disk, DiskFile};
use protocol::block::BlockError;
use rustix::fs::OFlags;
use std::time::Duration;

/// The time from the end of a disk's scrub to the start of the next. A scrub can take days, and each
/// block is to be read every 30 days.
const INTERVAL_MS: u64 = 21 * 24 * 3_600_000;
/// After damage was found, the next scrub is due this soon.
const INTERVAL_AFTER_DAMAGE_MS: u64 = 24 * 3_600_000;
/// How often to check whether a scrub is due. The check does not access the disks.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The file `scrubbed`: the time of the last complete scrub, and the next partition.
const PROGRESS_BYTES: usize = size_of::<u64>() + 1;

struct FixedRate;

impl Throttle for FixedRate {
    async fn after_read(&self, bytes: usize) {
        let micros = bytes as u64 * 1_000_000 / BYTES_PER_SECOND_AFTER_DAMAGE;
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }
}

impl<D: Disk> Store<D> {
    /// Loads the progress of each disk. Without a valid file, a scrub is due.
    pub(super) async fn load_disk_scrubs(&self) {
        for (number, disk) in self.shared.data_dir.numbered_disks() {
            let Ok(file) = disk.open_scrub_progress(OFlags::RDONLY).await else {
                continue;
            };
            let file = self.files.adopt(number, file);
            let (_, bytes) = file.read_at(Vec::new(), 0, PROGRESS_BYTES).await;
            if let Some((time, [position])) = bytes.split_first_chunk() {
                disk.scrubbed_ms.set(u64::from_le_bytes(*time));
                disk.scrub_position.set(*position);
            }
        }
    }

    /// Runs until the store exits. Returns at once if there is no extra disk.
    pub(super) async fn run_disk_scrubs(&self) {
        while !self.shared.data_dir.disks.is_empty() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.scrub_due_disks(runtime::unix_ms()).await;
        }
    }

    /// Scrubs the disks that are due at `now_ms`.
    pub(crate) async fn scrub_due_disks(&self, now_ms: u64) {
        for (number, disk) in self.shared.data_dir.numbered_disks() {
            let interval_ms = match disk.has_damage.get() {
                true => INTERVAL_AFTER_DAMAGE_MS,
                false => INTERVAL_MS,
            };
            let is_due = now_ms.abs_diff(disk.scrubbed_ms.get()) >= interval_ms;
            if (is_due || disk.scrub_position.get() > 0)
                && let Err(error) = self.scrub_disk(number, disk).await
            {
                runtime::warn!("scrub of disk {}: {error}", disk.id);
            }
        }
    }

    async fn scrub_disk(&self, number: DiskNumber, disk: &ExtraDisk) -> Result<(), BlockError> {
        let checks = Checks::new(1);
        for partition in disk.scrub_position.get()..=u8::MAX {
            if disk.has_failed() {
                break;
            }
            let ids = self.shared.data_dir.blocks_on(number, partition);
            let ids = ids.map_err(self.shared.on_error("opening a directory of blocks"))?;
            scrub_blocks(self, number, ids, &checks, &FixedRate).await?;
            disk.scrub_position.set(partition.wrapping_add(1));
            if partition == u8::MAX {
                disk.scrubbed_ms.set(runtime::unix_ms());
                disk.has_damage.set(false);
            }
            self.save_progress(number, disk).await;
        }
        Ok(())
    }

    /// Not synced, and errors are ignored: they only make a scrub repeat.
    async fn save_progress(&self, number: DiskNumber, disk: &ExtraDisk) {
        let mut bytes = disk.scrubbed_ms.get().to_le_bytes().to_vec();
        bytes.push(disk.scrub_position.get());
        if let Ok(file) = disk
            .open_scrub_progress(OFlags::WRONLY | OFlags::CREATE)
            .await
        {
            let _ = self.files.adopt(number, file).write_at(bytes, 0).await;
        }
    }
}
