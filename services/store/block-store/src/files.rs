//! Large blocks, one file each. A client writes the file through a write-only descriptor, and
//! readers get read-only ones.

mod lease_support;
pub(crate) mod publish;
mod read;
pub(crate) mod recount;
pub(crate) mod transient;

use crate::check::Checks;
use crate::disk::{Disk, DiskFile, Sync};
use crate::files::lease_support::LeaseSupport;
use crate::files::publish::Publishing;
use crate::files::transient::TransientSpace;
use crate::footer::{FOOTER_BYTES, Footer};
use crate::integrity::FileStamp;
use crate::layout::is_file;
use crate::occupancy::Occupant;
use crate::packs::Packs;
use crate::pins::{LocalId, SessionId};
use crate::shared::Shared;
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, HashKey, PACKED_BYTES_MAX};
use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::Errno;
use std::cell::Cell;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use tokio::sync::Semaphore;

/// Concurrent syncs of files. Each occupies a kernel thread of the ring, which counts against the
/// service's process limit.
pub(crate) const SYNCS_MAX: usize = 6;
/// Concurrent checks on first read, each with one buffer.
const CHECKS_MAX: usize = 2;

/// The blocks of a store that are found by their ids: large ones as files, small ones in packs.
pub(crate) struct Files<D: Disk> {
    pub(crate) disk: D,
    pub(crate) shared: Rc<Shared>,
    /// Small blocks that are found by their ids.
    pub(crate) named: Rc<Packs<D>>,
    pub(crate) syncs: Semaphore,
    pub(crate) publishing: Publishing,
    pub(crate) transient: TransientSpace,
    pub(crate) lease_support: LeaseSupport,
    checks: Checks,
    next_writer: Cell<u64>,
    unreserved: Cell<bool>,
}

impl<D: Disk> Files<D> {
    pub(crate) fn new(disk: D, shared: Rc<Shared>, named: Rc<Packs<D>>) -> Self {
        Self {
            disk,
            shared,
            named,
            syncs: Semaphore::new(SYNCS_MAX),
            publishing: Publishing::default(),
            transient: TransientSpace::default(),
            lease_support: LeaseSupport::default(),
            checks: Checks::new(CHECKS_MAX),
            next_writer: Cell::new(0),
            unreserved: Cell::new(false),
        }
    }

    /// The next free file name in `writing/`.
    pub(crate) fn next_number(&self) -> u64 {
        let number = self.next_writer.get();
        self.next_writer.set(number + 1);
        number
    }

    /// Creates a file with `length` bytes of reserved space. Returns its number and a descriptor
    /// that can only write to it.
    pub(crate) async fn create(&self, length: u32) -> Result<(u64, OwnedFd), BlockError> {
        let bytes = u64::from(length) + FOOTER_BYTES as u64;
        if self.shared.space()?.free_bytes < bytes {
            return Err(BlockError::Full);
        }
        let number = self.next_number();
        let file = self
            .shared
            .layout
            .create_writing(number)
            .map_err(|errno| self.shared.system("creating a file", errno))?;
        self.shared.layout.occupy(Occupant::Writing(number), bytes);
        let made = async {
            // The ring needs a descriptor of its own, because it keeps the one that it adopts. The
            // file's size stays 0, so that its length shows what the client has really written.
            let ours = self.shared.layout.open_writing(number, OFlags::WRONLY)?;
            let ours = self.disk.adopt(ours);
            match ours.fallocate(FallocateFlags::KEEP_SIZE, 0, bytes).await {
                Err(Errno::OPNOTSUPP) => {
                    if !self.unreserved.replace(true) {
                        runtime::warn!("this file system cannot reserve space (fallocate)");
                    }
                    Ok(())
                }
                other => other,
            }
        };
        match made.await {
            Ok(()) => Ok((number, file)),
            Err(errno) => {
                self.abandon(number);
                Err(self.shared.system("reserving space for a file", errno))
            }
        }
    }

    /// Removes a file that will not become a block. If that fails, the next start removes it.
    pub(crate) fn abandon(&self, number: u64) {
        if let Err(errno) = self.shared.layout.remove_writing(number) {
            runtime::warn!("unfinished file {number} was not removed: {errno}");
        }
    }

    /// Turns a written file into the block `id`, on disk, and pins it. With
    /// [`BlockError::StillOpen`] the file stays as it is; after any other error it is removed.
    ///
    /// The order:
    ///
    /// 1. Make sure that no descriptor can write to the file any more.
    /// 2. Check the length.
    /// 3. Append the footer.
    /// 4. Sync the contents.
    /// 5. Give the file its final name.
    /// 6. Sync the directory, together with those of other commits.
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
        // Pinned before it is published: from here on no sweep removes the block, also if it
        // existed before.
        let local_id = LocalId::File(id);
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

    /// Steps 1 to 4 of a commit. Returns the number of the file to publish, which is another one if
    /// the file had to be copied.
    async fn seal(&self, number: u64, id: &BlockId, footer: Footer) -> Result<u64, BlockError> {
        let shared = &self.shared;
        let system = |what: &'static str| move |errno| shared.system(what, errno);
        let reader = shared
            .layout
            .open_writing(number, OFlags::RDONLY)
            .map_err(system("opening a written file"))?;
        match self.disk.has_no_writer(reader.as_fd()) {
            Ok(true) => {}
            Ok(false) => return Err(BlockError::StillOpen),
            Err(errno) => {
                self.lease_support.warn_once(&shared.layout, errno);
                return self.copy_without_lease(number, reader, id, footer).await;
            }
        }
        let size = rustix::fs::fstat(&reader).map_err(system("fstat"))?.st_size;
        if u64::try_from(size) != Ok(u64::from(footer.length)) {
            return Err(BlockError::Damaged);
        }
        let writer = shared
            .layout
            .open_writing(number, OFlags::WRONLY)
            .map_err(system("opening a written file"))?;
        let file = self.disk.adopt(writer);
        let (written, _) = file
            .write_at(footer.encode(id), u64::from(footer.length))
            .await;
        written.map_err(system("writing a footer"))?;
        let _turn = self.syncs.acquire().await;
        // Fatal in every case: after a failed sync it is unknown which writes were lost.
        let synced = file.sync(Sync::Data).await;
        synced.map_err(|errno| shared.fail("fdatasync of a block", errno))?;
        Ok(number)
    }

    /// Stores a whole, checked block that another node has sent. It is on disk when this returns.
    pub(crate) async fn keep(
        self: &Rc<Self>,
        id: &BlockId,
        key: HashKey,
        bytes: Vec<u8>,
    ) -> Result<(), BlockError> {
        if bytes.len() <= PACKED_BYTES_MAX && self.file_length(id)?.is_none() {
            return self.named.keep(id, key, bytes).await;
        }
        let number = self.write_whole(id, key, bytes).await?;
        let published = self.publish(number, *id).await;
        if published.is_err() {
            self.abandon(number);
        }
        published
    }

    /// Writes a whole, checked block to a new file in `writing/`. Contents and footer are on disk
    /// when this returns, but the file has no final name yet.
    pub(crate) async fn write_whole(
        &self,
        id: &BlockId,
        key: HashKey,
        bytes: Vec<u8>,
    ) -> Result<u64, BlockError> {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let number = self.next_number();
        let shared = &self.shared;
        let file = shared.layout.create_writing(number);
        let file = self
            .disk
            .adopt(file.map_err(|errno| shared.system("creating a file", errno))?);
        let file_bytes = u64::from(length) + FOOTER_BYTES as u64;
        shared.layout.occupy(Occupant::Writing(number), file_bytes);
        let written = async {
            let system = |errno| shared.system("writing a block", errno);
            let (written, mut bytes) = file.write_at(bytes, 0).await;
            written.map_err(system)?;
            bytes.clear();
            let footer = Footer { length, key }.encode(id);
            let (written, _) = file.write_at(footer, u64::from(length)).await;
            written.map_err(system)?;
            let _turn = self.syncs.acquire().await;
            let synced = file.sync(Sync::Data).await;
            synced.map_err(|errno| shared.fail("fdatasync of a block", errno))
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
        if self.named.remove_by_id(id).is_err() {
            return false;
        }
        match self.shared.layout.remove_block(id) {
            Ok(was_there) => {
                self.shared.checked.borrow_mut().remove(id);
                self.forget_damage(id);
                if was_there {
                    self.shared.tallies.count_file(id, -1);
                }
                true
            }
            Err(errno) => {
                runtime::warn!("block {id:?} was not removed: {errno}");
                false
            }
        }
    }

    /// Forgets that a block was damaged, and removes the damaged file: the block is no longer
    /// needed.
    pub(crate) fn forget_damage(&self, id: &BlockId) {
        if self.shared.damaged.borrow_mut().remove(&LocalId::File(*id)) {
            self.shared.layout.remove_quarantined(id);
        }
    }

    /// The length of a block, from the file's metadata or the index; `None` if the block does not
    /// exist.
    pub(crate) fn length(&self, id: &BlockId) -> Result<Option<u32>, BlockError> {
        match self.file_length(id)? {
            None => Ok(self.named.locate(id)?.map(|location| location.length)),
            length => Ok(length),
        }
    }

    fn file_length(&self, id: &BlockId) -> Result<Option<u32>, BlockError> {
        let bytes = self
            .shared
            .layout
            .block_file_bytes(id)
            .map_err(|errno| self.shared.system("opening a block's file", errno))?;
        Ok(bytes
            .and_then(|bytes| bytes.checked_sub(FOOTER_BYTES as u64))
            .and_then(|bytes| u32::try_from(bytes).ok())
            .filter(|bytes| *bytes > 0))
    }

    /// The ids in partition `first`, in order: blocks in files and small ones in packs.
    pub(crate) fn ids_in(&self, first: u8) -> Result<Vec<BlockId>, BlockError> {
        let files = self.shared.layout.blocks(first);
        let mut all =
            files.map_err(|errno| self.shared.system("opening a directory of blocks", errno))?;
        let small = self.named.ids_in(first)?;
        if !small.is_empty() {
            all.extend(small);
            all.sort_unstable();
            all.dedup();
        }
        Ok(all)
    }

    /// Whether the block exists and does not look changed since its last check. The contents are
    /// not read. A changed file is checked again soon.
    pub(crate) fn seems_intact(&self, id: &BlockId) -> Result<bool, BlockError> {
        let stat = self.shared.layout.stat_block(id);
        let stat = stat.map_err(|errno| self.shared.system("opening a block's file", errno))?;
        let Some(stat) = stat.filter(|stat| is_file(stat) && stat.st_size > FOOTER_BYTES as i64)
        else {
            return Ok(self.named.locate(id)?.is_some());
        };
        let has_changed = self
            .shared
            .checked
            .borrow()
            .has_changed(id, FileStamp::from(&stat));
        if has_changed {
            self.shared.suspect(id);
        }
        Ok(!has_changed)
    }

    /// Counts the blocks of one partition for [`Tallies`](crate::tallies::Tallies). No other call
    /// runs in between, so no change is missed.
    ///
    /// Fails if the directory cannot be read. The next start creates a missing directory.
    pub(crate) fn count_partition(&self, first: u8) -> Result<(), BlockError> {
        match self.shared.tallies.set_files(first, &self.ids_in(first)?) {
            0 => {}
            more @ 1.. => runtime::warn!(
                "files/{first:02x} contains {more} files that this store has not written"
            ),
            fewer => {
                let gone = fewer.unsigned_abs();
                self.shared.vanished.set(self.shared.vanished.get() + gone);
                runtime::error!(
                    "{gone} blocks are missing in files/{first:02x}: something other than this store has removed their files"
                );
            }
        }
        Ok(())
    }
}
