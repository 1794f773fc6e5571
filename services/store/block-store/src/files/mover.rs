//! Moves large blocks between the disks of this node: off a draining disk, and from the data
//! directory to the extra disks. Also removes the second file of a block that is on two disks.
//!
//! A move copies the block, syncs the copy, reads it back, and only then removes the source. It
//! keeps no state: after a crash the block has one or two files, and the next pass continues.
//! Readers find either file, and a sweep removes both.

use super::Files;
use crate::check::{Checks, Unthrottled};
use crate::data_dir::{DATA_DIRECTORY, DiskNumber, ExtraDisk};
use crate::disk::Disk;
use futures_util::stream::{StreamExt, iter};
use protocol::block::{BlockError, BlockId};
use rustix::io::Errno;
use std::time::Duration;

/// The maximum number of concurrent moves. Each holds its block in memory.
const MOVES_MAX: usize = 4;
/// The minimum pause between two passes.
const PASS_INTERVAL: Duration = Duration::from_secs(60);

impl<D: Disk> Files<D> {
    /// Runs until the store exits. Returns at once if there is no extra disk.
    pub(crate) async fn run_mover(&self) {
        // Only a start can reveal blocks that are on two active disks.
        let mut finds_duplicates = true;
        while !self.shared.data_dir.disks.is_empty() {
            let is_complete = self.move_blocks(finds_duplicates).await;
            finds_duplicates = false;
            tokio::time::sleep(PASS_INTERVAL).await;
            if is_complete {
                self.shared.move_needed.notified().await;
            }
        }
    }

    /// One pass over all disks. Returns whether every block is where it belongs.
    pub(crate) async fn move_blocks(&self, finds_duplicates: bool) -> bool {
        let data_dir = &self.shared.data_dir;
        let checks = Checks::new(MOVES_MAX);
        let extra = data_dir.numbered_disks();
        let extra =
            extra.filter(|(_, disk)| disk.is_draining || (finds_duplicates && !disk.has_failed()));
        let sources = Vec::from_iter(extra.map(|(number, _)| number));
        let mut is_complete = true;
        for source in sources.into_iter().chain([DATA_DIRECTORY]) {
            is_complete &= self.move_blocks_of(source, &checks).await;
        }
        is_complete
    }

    async fn move_blocks_of(&self, source: DiskNumber, checks: &Checks) -> bool {
        let data_dir = &self.shared.data_dir;
        let (mut has_unreadable, mut has_other_errors) = (false, false);
        for partition in 0..=u8::MAX {
            // Unlike a yield, this lets timers fire, such as that of the heartbeat.
            tokio::time::sleep(Duration::from_millis(1)).await;
            let Ok(ids) = data_dir.blocks_on(source, partition) else {
                return false;
            };
            if ids.is_empty() {
                continue;
            }
            let moves = iter(ids).map(async |id| (id, self.move_block(source, &id, checks).await));
            let mut results = moves.buffer_unordered(MOVES_MAX);
            let mut is_full = false;
            while let Some((id, result)) = results.next().await {
                let is_left = || matches!(data_dir.file_bytes_on(source, &id), Ok(Some(_)));
                match result {
                    // A block that was deleted meanwhile needs no move.
                    Ok(()) | Err(BlockError::NoSuchBlock) => {}
                    Err(BlockError::Full) => is_full = true,
                    // A damaged file that was not quarantined is unreadable.
                    Err(BlockError::Damaged) if is_left() => has_unreadable = true,
                    Err(_) => has_other_errors = true,
                }
            }
            data_dir.finish_removals().await;
            if is_full {
                return false;
            }
        }
        // Only unreadable blocks are left, so this drain cannot end.
        if has_unreadable
            && !has_other_errors
            && let Some(disk) = data_dir.extra(source).filter(|disk| disk.is_draining)
        {
            disk.fail("reading a block", Errno::IO);
        }
        !has_unreadable && !has_other_errors
    }

    /// Removes the file on `source` if the block belongs elsewhere, or is there already.
    async fn move_block(
        &self,
        source: DiskNumber,
        id: &BlockId,
        checks: &Checks,
    ) -> Result<(), BlockError> {
        let data_dir = &self.shared.data_dir;
        let must_leave = data_dir.extra(source).is_none_or(|disk| disk.is_draining);
        let target = match self.other_disk_with(source, id)? {
            Some(target) => target,
            None if must_leave => self.copy(source, id).await?,
            None => return Ok(()),
        };
        // Also for an existing file: an earlier process may have exited before its sync.
        let synced = self.sync_directory(target, id.partition()).await;
        self.publish_queue.rescued.borrow_mut().remove(id);
        synced?;
        let verified = self.scrub_file(target, id, checks, &Unthrottled).await;
        if verified == Err(BlockError::Damaged) {
            self.scrub_file(source, id, checks, &Unthrottled).await?;
            self.discard_copy(source, target, id)?;
            // The next pass copies it again.
            return Err(BlockError::Refused("the copy is damaged".into()));
        }
        verified?;
        // No other task runs between this check and the removal.
        if self.is_present_on(target, id)? {
            let removed = data_dir.remove_copy(source, id);
            removed.map_err(self.shared.on_disk_error(source, "removing a block"))?;
        }
        Ok(())
    }

    /// Removes an unreadable file on `target`, which would hide the intact one on `source`.
    fn discard_copy(
        &self,
        source: DiskNumber,
        target: DiskNumber,
        id: &BlockId,
    ) -> Result<(), BlockError> {
        let (shared, data_dir) = (&self.shared, &self.shared.data_dir);
        let has_source = matches!(data_dir.file_bytes_on(source, id), Ok(Some(_)));
        if has_source && self.is_present_on(target, id)? {
            let is_absent = data_dir.remove_unreadable(target, id);
            if is_absent.map_err(shared.on_disk_error(target, "removing a block"))? {
                shared.tallies.count_file(id, -1);
            }
        }
        Ok(())
    }

    /// A disk other than `source` that has the block, and may keep it.
    fn other_disk_with(
        &self,
        source: DiskNumber,
        id: &BlockId,
    ) -> Result<Option<DiskNumber>, BlockError> {
        let data_dir = &self.shared.data_dir;
        let extra = data_dir.numbered_disks();
        let extra = extra.filter(|(number, disk)| *number != source && !disk.is_draining);
        let is_draining = data_dir.extra(source).is_some_and(|disk| disk.is_draining);
        let own = is_draining.then_some(DATA_DIRECTORY);
        for disk in extra.map(|(number, _)| number).chain(own) {
            if self.is_present_on(disk, id)? {
                return Ok(Some(disk));
            }
        }
        Ok(None)
    }

    fn is_present_on(&self, disk: DiskNumber, id: &BlockId) -> Result<bool, BlockError> {
        let data_dir = &self.shared.data_dir;
        let bytes = data_dir.file_bytes_on(disk, id);
        let bytes = bytes.map_err(self.shared.on_error("opening a block's file"))?;
        Ok(bytes.is_some() && !data_dir.extra(disk).is_some_and(ExtraDisk::has_failed))
    }

    /// Copies the block from `source` to another disk, and returns that disk.
    async fn copy(&self, source: DiskNumber, id: &BlockId) -> Result<DiskNumber, BlockError> {
        let (shared, data_dir) = (&self.shared, &self.shared.data_dir);
        let file_bytes = || {
            let bytes = data_dir.file_bytes_on(source, id);
            bytes
                .map_err(shared.on_error("opening a block's file"))?
                .ok_or(BlockError::NoSuchBlock)
        };
        let size = file_bytes()?;
        let target = shared.choose_target(size)?;
        if target == source {
            return Err(BlockError::Full);
        }
        let (key, bytes) = self.read_file(id, self.find_on(source, id).await?).await?;
        let file = self.create_empty(target, size).await?;
        let number = self.fill_file(file, id, key, bytes.into()).await?;
        // A sweep may have removed the block meanwhile. No other task runs until the rename.
        let published = file_bytes().and_then(|_| {
            let is_rescue = data_dir.block_file_bytes(id) == Ok(None);
            let renamed = match is_rescue {
                true => data_dir.publish(number, id),
                false => data_dir.publish_copy(number, id),
            };
            match renamed {
                Ok(()) if is_rescue => {
                    self.publish_queue.rescued.borrow_mut().insert(*id);
                    shared.tallies.count_file(id, 1);
                }
                Ok(()) => {}
                Err(Errno::EXIST) => self.abandon(number),
                Err(errno) => {
                    return Err(shared.on_disk_error(target, "renaming a block's file")(
                        errno,
                    ));
                }
            }
            Ok(target)
        });
        published.inspect_err(|_| self.abandon(number))
    }
}
