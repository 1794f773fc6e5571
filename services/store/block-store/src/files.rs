//! Large blocks, one file each. A client writes the file through a write-only descriptor, and
//! readers get read-only ones.

mod block_file;
mod lease_support;
pub(crate) mod mover;
pub(crate) mod publish;
pub(crate) mod ranges;
mod read;
pub(crate) mod recount;
pub(crate) mod transient;

use crate::check::{CHECKS_MAX, Checks};
use crate::contents::Contents;
use crate::data_dir::{DATA_DIRECTORY, DiskNumber, disk_of, is_file, number_on};
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::files::block_file::BlockFile;
use crate::files::lease_support::LeaseSupport;
use crate::files::publish::PublishQueue;
use crate::files::transient::TransientSpace;
use crate::footer::{FOOTER_BYTES, Footer};
use crate::integrity::FileStamp;
use crate::occupancy::SpaceUser;
use crate::packs::Packs;
use crate::pins::{LocalId, SessionId};
use crate::shared::Shared;
use futures_util::stream::{StreamExt, TryStreamExt, iter};
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, HashKey, PACKED_BYTES_MAX};
use protocol::text::{count, os_error};
use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::Errno;
use std::cell::Cell;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The maximum number of concurrent syncs in the data directory. Each occupies an io_uring worker
/// thread, which counts against the service's process limit.
pub(crate) const SYNCS_MAX: usize = 6;
/// The number of parts of one block that are submitted to the disk together.
const WRITES_MAX: usize = 32;
/// The last pause of a commit that waits for the file's writers. All pauses add up to twice this.
const WRITER_PAUSE_MAX: Duration = Duration::from_millis(1_024);

/// The blocks of a store that are addressed by id: large ones as files, small ones in packs.
pub(crate) struct Files<D: Disk> {
    pub(crate) disk: D,
    pub(crate) shared: Rc<Shared>,
    /// Small blocks that are addressed by id.
    pub(crate) packs: Rc<Packs<D>>,
    pub(crate) syncs: Semaphore,
    pub(crate) publish_queue: PublishQueue,
    pub(crate) transient: TransientSpace,
    pub(crate) lease_support: LeaseSupport,
    checks: Checks,
    next_writer: Cell<u64>,
    warned_no_fallocate: Cell<bool>,
}

impl<D: Disk> Files<D> {
    pub(crate) fn new(disk: D, shared: Rc<Shared>, packs: Rc<Packs<D>>) -> Self {
        Self {
            disk,
            shared,
            packs,
            syncs: Semaphore::new(SYNCS_MAX),
            publish_queue: PublishQueue::default(),
            transient: TransientSpace::default(),
            lease_support: LeaseSupport::default(),
            checks: Checks::new(CHECKS_MAX),
            next_writer: Cell::new(0),
            warned_no_fallocate: Cell::new(false),
        }
    }

    /// The next free file name in `writing/` of `disk`.
    pub(crate) fn next_number(&self, disk: DiskNumber) -> u64 {
        let number = self.next_writer.get();
        self.next_writer.set(number + 1);
        number_on(disk, number)
    }

    /// Creates a file with `length` bytes of reserved space. Returns its number and a descriptor
    /// that can only write to it.
    pub(crate) async fn create(&self, length: u32) -> Result<(u64, OwnedFd), BlockError> {
        let bytes = u64::from(length) + FOOTER_BYTES as u64;
        loop {
            let disk = self.shared.choose_disk(bytes)?;
            match self.create_on(disk, bytes).await {
                // The disk has failed, so the next choice is another one.
                Err(BlockError::Disk(_)) if disk != DATA_DIRECTORY => {}
                created => return created,
            }
        }
    }

    /// Creates a temporary file on `disk`, which counts as `bytes` against the capacity.
    async fn create_empty(
        &self,
        disk: DiskNumber,
        bytes: u64,
    ) -> Result<(u64, OwnedFd), BlockError> {
        let (data_dir, number) = (&self.shared.data_dir, self.next_number(disk));
        // Counted first, so that concurrent writers do not get the same capacity.
        data_dir.set_usage(SpaceUser::Temporary(number), bytes);
        match data_dir.create_temporary(number).await {
            Ok(file) => Ok((number, file)),
            Err(errno) => {
                data_dir.set_usage(SpaceUser::Temporary(number), 0);
                Err(self.shared.on_disk_error(disk, "creating a file")(errno))
            }
        }
    }

    async fn create_on(&self, disk: DiskNumber, bytes: u64) -> Result<(u64, OwnedFd), BlockError> {
        let (number, file) = self.create_empty(disk, bytes).await?;
        let reservation = async {
            // The ring needs a separate descriptor, because `adopt` takes ownership of it. The
            // file's size stays 0, so that its length shows what the client has really written.
            let ring_file = self
                .shared
                .data_dir
                .open_temporary(number, OFlags::WRONLY)
                .await?;
            let ring_file = self.adopt(disk, ring_file);
            match ring_file
                .fallocate(FallocateFlags::KEEP_SIZE, 0, bytes)
                .await
            {
                Err(Errno::OPNOTSUPP) => {
                    if !self.warned_no_fallocate.replace(true) {
                        runtime::warn!(
                            "the file system does not support preallocation (fallocate)"
                        );
                    }
                    Ok(())
                }
                other => other,
            }
        };
        match reservation.await {
            Ok(()) => Ok((number, file)),
            Err(errno) => {
                self.abandon(number);
                Err(self
                    .shared
                    .on_disk_error(disk, "reserving space for a file")(
                    errno
                ))
            }
        }
    }

    /// Removes a file that will not become a block. If that fails, the next start removes it.
    pub(crate) fn abandon(&self, number: u64) {
        if let Err(errno) = self.shared.data_dir.remove_temporary(number) {
            runtime::warn!(
                "cannot remove an unfinished block file: {}",
                os_error(&errno)
            );
        }
    }

    /// Turns a written file into the block `id`, on disk, and pins it. After
    /// [`BlockError::StillOpen`] the file stays as it is; after any other error it is removed.
    ///
    /// The order:
    ///
    /// 1. Make sure that no descriptor can write to the file any more.
    /// 2. Check the length.
    /// 3. Append the footer.
    /// 4. Sync the contents.
    /// 5. Rename the file into place.
    /// 6. Sync the directory, in a batch with other commits.
    pub(crate) async fn commit(
        self: &Rc<Self>,
        session: SessionId,
        number: u64,
        id: BlockId,
        footer: Footer,
    ) -> Result<BlockRef, BlockError> {
        let number = match self.seal(number, &id, footer).await {
            Ok(sealed) => sealed,
            Err(BlockError::StillOpen) => return Err(BlockError::StillOpen),
            Err(error) => {
                self.abandon(number);
                return Err(error);
            }
        };
        // Pinned before it is published: from now on no sweep removes the block, even if it already
        // existed.
        let local_id = LocalId::ById(id);
        self.shared.pins.borrow_mut().pin(session, local_id);
        if let Err(error) = self.publish(number, id).await {
            self.shared.pins.borrow_mut().unpin(session, local_id);
            self.abandon(number);
            return Err(error);
        }
        Ok(BlockRef {
            id,
            length: footer.length,
            place: BlockLocation::File,
        })
    }

    /// Whether the file has no writer, after waiting for one that is about to disappear: a kernel
    /// thread of io_uring may hold the file of the reservation until it runs again, which on a
    /// busy computer can be long after it has reported the result.
    async fn await_no_writer(&self, file: &OwnedFd) -> Result<bool, Errno> {
        let mut pause = Duration::from_millis(1);
        while !self.disk.has_no_writer(file.as_fd())? {
            if pause > WRITER_PAUSE_MAX {
                return Ok(false);
            }
            tokio::time::sleep(pause).await;
            pause *= 2;
        }
        Ok(true)
    }

    /// Steps 1 to 4 of a commit. Returns the number of the file to publish, which differs from
    /// `number` if the file had to be copied.
    async fn seal(&self, number: u64, id: &BlockId, footer: Footer) -> Result<u64, BlockError> {
        let (shared, disk) = (&self.shared, disk_of(number));
        let reader = shared
            .data_dir
            .open_temporary(number, OFlags::RDONLY)
            .await
            .map_err(shared.on_disk_error(disk, "opening a written file"))?;
        match self.await_no_writer(&reader).await {
            Ok(true) => {}
            Ok(false) => return Err(BlockError::StillOpen),
            Err(errno) => {
                self.lease_support.warn_once(&shared.data_dir, disk, errno);
                return self.copy_without_lease(number, reader, id, footer).await;
            }
        }
        let size = rustix::fs::fstat(&reader)
            .map_err(shared.on_disk_error(disk, "fstat"))?
            .st_size;
        if u64::try_from(size) != Ok(u64::from(footer.length)) {
            return Err(BlockError::Damaged);
        }
        let writer = shared
            .data_dir
            .open_temporary(number, OFlags::WRONLY)
            .await
            .map_err(shared.on_disk_error(disk, "opening a written file"))?;
        let file = self.adopt(disk, writer);
        let (written, _) = file
            .write_at(footer.encode(id), u64::from(footer.length))
            .await;
        written.map_err(shared.on_disk_error(disk, "writing a footer"))?;
        self.finish_file(number, &file, footer.length).await?;
        Ok(number)
    }

    /// Syncs a temporary file that has a block of `length` bytes and its footer.
    async fn finish_file(
        &self,
        number: u64,
        file: &BlockFile<D>,
        length: u32,
    ) -> Result<(), BlockError> {
        let shared = &self.shared;
        shared
            .data_dir
            .set_temporary_size(number, length + FOOTER_BYTES as u32);
        let synced = self.sync(file, SyncMode::Data).await;
        synced.map_err(shared.on_sync_error(file.disk, "fdatasync of a block"))
    }

    /// Stores a verified block received from another node. It is on disk when this returns.
    pub(crate) async fn store_block(
        self: &Rc<Self>,
        id: &BlockId,
        key: HashKey,
        contents: Contents,
    ) -> Result<(), BlockError> {
        if contents.length() <= PACKED_BYTES_MAX && self.file_length(id)?.is_none() {
            return self.packs.store_block(id, key, contents.into_bytes()).await;
        }
        let number = self.write_block(id, key, contents).await?;
        let published = self.publish(number, *id).await;
        if published.is_err() {
            self.abandon(number);
        }
        published
    }

    /// Writes a verified block to a new file in `writing/`. Contents and footer are on disk when
    /// this returns, but the file is not yet renamed into place.
    pub(crate) async fn write_block(
        &self,
        id: &BlockId,
        key: HashKey,
        contents: Contents,
    ) -> Result<u64, BlockError> {
        let bytes = (contents.length() + FOOTER_BYTES) as u64;
        loop {
            let disk = match self.shared.choose_disk(bytes) {
                // The caller has checked the space, and may use a little of the reserve.
                Err(BlockError::Full) => DATA_DIRECTORY,
                chosen => chosen?,
            };
            match self.create_empty(disk, bytes).await {
                Err(BlockError::Disk(_)) if disk != DATA_DIRECTORY => {}
                created => return self.fill_file(created?, id, key, contents).await,
            }
        }
    }

    async fn fill_file(
        &self,
        (number, file): (u64, OwnedFd),
        id: &BlockId,
        key: HashKey,
        contents: Contents,
    ) -> Result<u64, BlockError> {
        let length = u32::try_from(contents.length()).unwrap_or(u32::MAX);
        let (shared, disk) = (&self.shared, disk_of(number));
        let file = self.adopt(disk, file);
        let written = async {
            let footer = Footer { length, key }.encode(id);
            let (file, mut end) = (&file, 0);
            let writes = contents.0.into_iter().chain([footer]).map(|part| {
                let offset = end;
                end += part.len() as u64;
                async move { file.write_at(part, offset).await.0 }
            });
            let written = iter(writes)
                .buffer_unordered(WRITES_MAX)
                .try_collect::<()>();
            written
                .await
                .map_err(shared.on_disk_error(disk, "writing a block"))?;
            self.finish_file(number, file, length).await
        };
        match written.await {
            Ok(()) => Ok(number),
            Err(error) => {
                self.abandon(number);
                Err(error)
            }
        }
    }

    /// Removes a block. Returns whether it is gone.
    pub(crate) fn remove(&self, id: &BlockId) -> bool {
        if self.packs.remove_by_id(id).is_err() {
            return false;
        }
        match self.shared.data_dir.remove_block(id) {
            Ok(existed) => {
                self.shared.check_cache.borrow_mut().remove(id);
                self.forget_damage(id);
                if existed {
                    self.shared.tallies.count_file(id, -1);
                }
                true
            }
            Err(errno) => {
                runtime::warn!("cannot remove block {id:?}: {}", os_error(&errno));
                false
            }
        }
    }

    /// Clears the damage record and the quarantined file of a block that is no longer needed.
    pub(crate) fn forget_damage(&self, id: &BlockId) {
        if self.shared.clear_damage(id) {
            self.shared.data_dir.remove_quarantined(id);
        }
    }

    /// The length of a block, from the file's metadata or the index; `None` if the block does not
    /// exist.
    pub(crate) fn length(&self, id: &BlockId) -> Result<Option<u32>, BlockError> {
        match self.file_length(id)? {
            None => Ok(self.packs.locate(id)?.map(|location| location.length)),
            length => Ok(length),
        }
    }

    fn file_length(&self, id: &BlockId) -> Result<Option<u32>, BlockError> {
        let bytes = self
            .shared
            .data_dir
            .block_file_bytes(id)
            .map_err(self.shared.on_error("opening a block's file"))?;
        Ok(bytes
            .and_then(|bytes| bytes.checked_sub(FOOTER_BYTES as u64))
            .and_then(|bytes| u32::try_from(bytes).ok())
            .filter(|bytes| *bytes > 0))
    }

    /// The ids in `partition`, in order: blocks in files and small ones in packs.
    pub(crate) fn list_ids(&self, partition: u8) -> Result<Vec<BlockId>, BlockError> {
        let files = self.shared.data_dir.blocks(partition);
        let mut all = files.map_err(self.shared.on_error("opening a directory of blocks"))?;
        let small = self.packs.list_ids(partition)?;
        if !small.is_empty() {
            all.extend(small);
            all.sort_unstable();
            all.dedup();
        }
        Ok(all)
    }

    /// Whether the block exists and does not look changed since its last check. The contents are
    /// not read. A changed file is checked again soon.
    pub(crate) fn appears_intact(&self, id: &BlockId) -> Result<bool, BlockError> {
        let on_error = self.shared.on_error("opening a block's file");
        // The catalog answers, so that the disk can sleep.
        if self
            .shared
            .data_dir
            .find_extra(id)
            .map_err(on_error)?
            .is_some()
        {
            return Ok(true);
        }
        let stat = self.shared.data_dir.stat_block(id).map_err(on_error)?;
        let Some(stat) = stat.filter(|stat| is_file(stat) && stat.st_size > FOOTER_BYTES as i64)
        else {
            return Ok(self.packs.locate(id)?.is_some());
        };
        let has_changed = self
            .shared
            .check_cache
            .borrow()
            .has_changed(id, FileStamp::from(&stat));
        if has_changed {
            self.shared.schedule_check(id);
        }
        Ok(!has_changed)
    }

    /// Counts the blocks of one partition for [`Tallies`](crate::tallies::Tallies). No other call
    /// runs in between, so no change is missed. Returns their ids.
    ///
    /// Fails if the directory cannot be read. The next start creates a missing directory.
    pub(crate) fn count_partition(&self, partition: u8) -> Result<Vec<BlockId>, BlockError> {
        let ids = self.list_ids(partition)?;
        // The extra disk has logged the cause.
        let is_explained = self.shared.data_dir.take_stale(partition);
        let difference = self.shared.tallies.set_files(partition, &ids);
        if is_explained || difference != 0 {
            self.shared.measurement_needed.notify_one();
        }
        match difference {
            0 => {}
            1.. if is_explained => {}
            extra @ 1.. => runtime::warn!(
                "blocks/files/{partition:02x} contains {} that the block-store did not write",
                count(extra, "file")
            ),
            difference => {
                let missing = difference.unsigned_abs();
                self.shared
                    .missing_files
                    .set(self.shared.missing_files.get() + missing);
                if !is_explained {
                    runtime::error!(
                        "{} disappeared from blocks/files/{partition:02x}; check whether another program deletes files there",
                        count(missing, "block")
                    );
                }
            }
        }
        Ok(ids)
    }
}
