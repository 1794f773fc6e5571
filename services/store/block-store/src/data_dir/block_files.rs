//! The files of large blocks on all disks.
//!
//! A block is *present* if the data directory or an extra disk that has not failed has its file.
//! It has several files while it moves, and after a missing disk has returned.

use super::names::*;
use super::{DataDir, Directory, ExtraDisk, HUNG, is_file};
use crate::charge::Charge;
use crate::occupancy::SpaceUser;
use futures_util::future::join_all;
use protocol::block::BlockId;
use rustix::fs::{OFlags, Stat};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::os::fd::{AsFd, OwnedFd};

/// A disk of this store: [`DATA_DIRECTORY`], or the position of an extra disk plus one.
pub(crate) type DiskNumber = u8;
/// See [`DiskNumber`].
pub(crate) const DATA_DIRECTORY: DiskNumber = 0;

/// The number of a temporary file has its disk in the highest byte.
pub(crate) fn number_on(disk: DiskNumber, count: u64) -> u64 {
    u64::from(disk) << (u64::BITS - u8::BITS) | count
}

/// The disk of a temporary file.
pub(crate) fn disk_of(number: u64) -> DiskNumber {
    let [disk, ..] = number.to_be_bytes();
    disk
}

impl DataDir {
    /// The extra disks with their numbers.
    pub(crate) fn numbered_disks(&self) -> impl Iterator<Item = (DiskNumber, &ExtraDisk)> {
        (DATA_DIRECTORY + 1..=DiskNumber::MAX).zip(&self.disks)
    }

    /// `None` for the data directory.
    pub(crate) fn extra(&self, disk: DiskNumber) -> Option<&ExtraDisk> {
        self.disks.get(usize::from(disk.checked_sub(1)?))
    }

    /// The store's directory on `disk`, for calls that do not access the disk.
    pub(crate) fn directory(&self, disk: DiskNumber) -> &Directory {
        self.extra(disk).map_or(&self.root, |disk| &disk.root)
    }

    /// Opens something on `disk`, without blocking if that is an extra disk.
    async fn open_on(
        &self,
        disk: DiskNumber,
        open: impl FnOnce(&Directory) -> Result<OwnedFd, Errno> + Send + 'static,
    ) -> Result<OwnedFd, Errno> {
        match self.extra(disk) {
            Some(disk) => Box::pin(disk.call(open)).await,
            None => open(&self.root),
        }
    }

    /// Waits until the files of removed blocks have left the extra disks.
    pub(crate) async fn finish_removals(&self) {
        join_all(self.disks.iter().map(ExtraDisk::finish_jobs)).await;
    }

    /// Creates a file that is not a block yet, open for writing only.
    pub(crate) async fn create_temporary(&self, number: u64) -> Result<OwnedFd, Errno> {
        let _creation = Charge::new(&self.creations, 1);
        let file = self
            .open_temporary(number, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
            .await?;
        self.set_temporary_size(number, 0);
        Ok(file)
    }

    /// Records the size of a temporary file, which is part of a block's name on an extra disk.
    pub(crate) fn set_temporary_size(&self, number: u64, bytes: u32) {
        self.temporaries.borrow_mut().insert(number, bytes);
    }

    /// Reopens a temporary file, for reading or for writing.
    pub(crate) async fn open_temporary(
        &self,
        number: u64,
        access: OFlags,
    ) -> Result<OwnedFd, Errno> {
        let open = move |root: &Directory| root.open_file(&temporary_name(number), access);
        self.open_on(disk_of(number), open).await
    }

    /// Removes a file that will not become a block.
    pub(crate) fn remove_temporary(&self, number: u64) -> Result<(), Errno> {
        self.end_temporary(number);
        let Some(disk) = self.extra(disk_of(number)) else {
            return self.root.remove(&temporary_name(number)).map(drop);
        };
        disk.remove_file(temporary_name(number));
        Ok(())
    }

    fn end_temporary(&self, number: u64) {
        self.temporaries.borrow_mut().remove(&number);
        self.set_usage(SpaceUser::Temporary(number), 0);
    }

    /// Whether any file is being written.
    pub(crate) fn has_temporaries(&self) -> bool {
        self.creations.get() > 0 || !self.temporaries.borrow().is_empty()
    }

    /// Renames the temporary file into place. Fails with `EEXIST` if the block is present already.
    pub(crate) fn publish(&self, number: u64, id: &BlockId) -> Result<(), Errno> {
        if !self.disks.is_empty() && self.disk_with(id)?.is_some() {
            return Err(Errno::EXIST);
        }
        self.publish_copy(number, id)?;
        self.count_file(id, self.block_usage(id));
        Ok(())
    }

    /// Renames the temporary file into place on its disk, even if another disk has the block.
    pub(crate) fn publish_copy(&self, number: u64, id: &BlockId) -> Result<(), Errno> {
        match self.extra(disk_of(number)) {
            Some(disk) => {
                let bytes = self.temporaries.borrow().get(&number).copied();
                disk.publish(number, id, bytes.ok_or(Errno::NOENT)?)
            }
            None => self
                .root
                .rename_new(&temporary_name(number), &block_name(id)),
        }?;
        self.end_temporary(number);
        Ok(())
    }

    fn count_file(&self, id: &BlockId, bytes: i64) {
        if let Some(occupancy) = &self.occupancy {
            occupancy.borrow_mut().count_file(id, bytes);
        }
    }

    /// The size of a block's file; 0 if there is none, or if the store has no capacity limit.
    /// Ignores the allocated space, which some file systems change later.
    pub(crate) fn block_usage(&self, id: &BlockId) -> i64 {
        let bytes = self.occupancy.as_ref().map(|_| self.block_file_bytes(id));
        bytes
            .and_then(Result::ok)
            .flatten()
            .map_or(0, u64::cast_signed)
    }

    /// The directory of `partition` on `disk`, for fsync.
    pub(crate) async fn open_block_directory(
        &self,
        disk: DiskNumber,
        partition: u8,
    ) -> Result<OwnedFd, Errno> {
        let name = partition_directory(partition.into());
        self.open_on(disk, move |root| root.open_directory(&name))
            .await
    }

    /// The first extra disk on which the block is present, and the size of its file.
    pub(crate) fn find_extra(&self, id: &BlockId) -> Result<Option<(DiskNumber, u32)>, Errno> {
        for (number, disk) in self.numbered_disks() {
            if let Some(bytes) = disk.file_bytes(id)?.filter(|_| !disk.has_failed()) {
                return Ok(Some((number, bytes)));
            }
        }
        Ok(None)
    }

    /// The disk from which [`DataDir::open_block`] reads a block that is present.
    pub(crate) fn disk_with(&self, id: &BlockId) -> Result<Option<DiskNumber>, Errno> {
        match self.find_extra(id)? {
            Some((disk, _)) => Ok(Some(disk)),
            None => Ok(self.stat_block(id)?.map(|_| DATA_DIRECTORY)),
        }
    }

    /// Size of a block's file with its footer; `None` if the block is not present.
    pub(crate) fn block_file_bytes(&self, id: &BlockId) -> Result<Option<u64>, Errno> {
        match self.find_extra(id)? {
            Some((_, bytes)) => Ok(Some(bytes.into())),
            None => self.file_bytes_on(DATA_DIRECTORY, id),
        }
    }

    /// Size of the block's file on `disk`, even if that has failed.
    pub(crate) fn file_bytes_on(
        &self,
        disk: DiskNumber,
        id: &BlockId,
    ) -> Result<Option<u64>, Errno> {
        if let Some(disk) = self.extra(disk) {
            return Ok(disk.file_bytes(id)?.map(u64::from));
        }
        let stat = self.stat_block(id)?.filter(is_file);
        Ok(stat.map(|stat| u64::try_from(stat.st_size).unwrap_or(0)))
    }

    /// The metadata of the block's file in the data directory.
    pub(crate) fn stat_block(&self, id: &BlockId) -> Result<Option<Stat>, Errno> {
        self.root.stat(&block_name(id))
    }

    /// Opens a block's file, read-only. Failed disks are the last resort.
    pub(crate) async fn open_block(&self, id: &BlockId) -> Result<(DiskNumber, OwnedFd), Errno> {
        let with_state = |has_failed| {
            let disks = self.numbered_disks();
            disks.filter_map(move |(number, disk)| {
                (disk.has_failed() == has_failed).then_some(number)
            })
        };
        let order = with_state(false)
            .chain([DATA_DIRECTORY])
            .chain(with_state(true));
        for disk in order {
            match self.open_block_on(disk, id).await {
                Err(Errno::NOENT | HUNG) => {}
                opened => return opened.map(|file| (disk, file)),
            }
        }
        Err(Errno::NOENT)
    }

    /// Opens the block's file on `disk`, read-only.
    pub(crate) async fn open_block_on(
        &self,
        disk: DiskNumber,
        id: &BlockId,
    ) -> Result<OwnedFd, Errno> {
        match self.extra(disk) {
            Some(disk) => Box::pin(disk.open_block(id)).await,
            None => self.root.open_file(&block_name(id), OFlags::RDONLY),
        }
    }

    /// Removes a block's files. Returns whether it was present.
    pub(crate) fn remove_block(&self, id: &BlockId) -> Result<bool, Errno> {
        let bytes = self.block_usage(id);
        let was_extra = self.find_extra(id)?.is_some();
        for disk in &self.disks {
            disk.remove_block(id)?;
        }
        let existed = self.remove_own(id)?;
        self.count_file(id, -bytes);
        Ok(existed || was_extra)
    }

    /// Removes the file on `disk` of a block that is present on another disk.
    pub(crate) fn remove_copy(&self, disk: DiskNumber, id: &BlockId) -> Result<(), Errno> {
        match self.extra(disk) {
            Some(disk) => disk.remove_block(id),
            None => self.remove_own(id).map(drop),
        }
    }

    /// Removes the unreadable file on `disk` of a block that is present, and keeps its other files.
    /// Returns whether the block has ceased to be present.
    pub(crate) fn remove_unreadable(&self, disk: DiskNumber, id: &BlockId) -> Result<bool, Errno> {
        let bytes = self.block_usage(id);
        self.remove_copy(disk, id)?;
        self.count_file(id, self.block_usage(id) - bytes);
        Ok(self.disk_with(id)?.is_none())
    }

    /// Removes the block's file in the data directory. Returns whether it existed.
    fn remove_own(&self, id: &BlockId) -> Result<bool, Errno> {
        match self.root.remove(&block_name(id)) {
            // A directory has the block's name. This store did not create it, so it is quarantined
            // instead of deleted.
            Err(Errno::ISDIR) => self
                .root
                .quarantine(&block_name(id), &format!("{id:?}.directory")),
            other => other,
        }
    }

    /// Moves the damaged `file` of block `id` to quarantine, unless it has been replaced or removed
    /// in the meantime. Returns whether the block has ceased to be present.
    pub(crate) fn quarantine_block(&self, id: &BlockId, file: impl AsFd) -> Result<bool, Errno> {
        let file = rustix::fs::fstat(file)?;
        let is_file = |found: Stat| (found.st_dev, found.st_ino) == (file.st_dev, file.st_ino);
        let (was_present, bytes) = (self.disk_with(id)?.is_some(), self.block_usage(id));
        if self.stat_block(id)?.is_some_and(is_file) {
            match self.root.can_quarantine()? {
                true => self.root.quarantine(&block_name(id), &unrepaired_name(id)),
                false => self.remove_own(id),
            }?;
        }
        for disk in &self.disks {
            if disk.stat_block(id).is_some_and(is_file) {
                disk.quarantine_block(id)?;
                // An empty file in its place, so that the next start knows of the damage.
                if self.root.can_quarantine()? {
                    let name = format!("{DAMAGED}/{}", unrepaired_name(id));
                    let _ = self.root.open_file(&name, OFlags::WRONLY | OFlags::CREATE);
                }
            }
        }
        self.count_file(id, self.block_usage(id) - bytes);
        Ok(was_present && self.disk_with(id)?.is_none())
    }

    /// Tests the extra disks that have a block, because it could not be read.
    pub(crate) fn test_disks_of(&self, id: &BlockId) {
        for disk in &self.disks {
            if matches!(disk.file_bytes(id), Ok(Some(_))) {
                disk.has_damage.set(true);
                disk.test_write();
            }
        }
    }

    /// The ids in `partition` that are present, in order.
    pub(crate) fn blocks(&self, partition: u8) -> Result<Vec<BlockId>, Errno> {
        let mut ids = self.blocks_on(DATA_DIRECTORY, partition)?;
        for disk in &self.disks {
            // Listed first, because that can fail the disk.
            let listed = disk.blocks(partition)?;
            if !disk.has_failed() {
                ids.extend(listed);
            }
        }
        ids.sort();
        ids.dedup();
        Ok(ids)
    }

    /// The ids in `partition` that have files on `disk`. Ignores names that are not ids.
    pub(crate) fn blocks_on(&self, disk: DiskNumber, partition: u8) -> Result<Vec<BlockId>, Errno> {
        if let Some(disk) = self.extra(disk) {
            return disk.blocks(partition);
        }
        let mut ids = Vec::new();
        self.root
            .list(&partition_directory(partition.into()), |name| {
                ids.extend(parse_block_name(partition, name));
            })?;
        Ok(ids)
    }

    /// The partitions that need a recount, because an extra disk has lost blocks.
    pub(crate) fn stale_partitions(&self) -> BTreeSet<u8> {
        let disks = self.disks.iter();
        disks.flat_map(|disk| disk.stale.borrow().clone()).collect()
    }

    /// Removes `partition` from [`DataDir::stale_partitions`]. Returns whether it was among them.
    pub(crate) fn take_stale(&self, partition: u8) -> bool {
        let disks = self.disks.iter();
        disks
            .filter(|disk| disk.stale.borrow_mut().remove(&partition))
            .count()
            > 0
    }
}
