//! The simulated disk of a node. Its files are real, in memory. This module adds delays, faults and
//! the difference between written and synced data.

mod durability;
mod image;
mod ring;

pub use image::Image;
pub(crate) use ring::SimulatedRing;

use crate::random;
use crate::world::world;
use durability::Durability;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::IoSlice;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use tokio::sync::watch;

/// The size that the disk reports. It is small, because packs are allocated in proportion to it.
pub const DISK_BYTES: u64 = 256 << 20;
/// The services keep this part of a small disk free.
pub const RESERVE_BYTES: u64 = DISK_BYTES / 8;
/// The unit in which the disk writes atomically.
pub const BLOCK_BYTES: u64 = 4_096;

/// One disk. Faults overlap, so each of them is a counter.
pub struct Disk {
    root: PathBuf,
    /// While this is not 0, asynchronous I/O does not complete.
    pub hangs: watch::Sender<u32>,
    /// While this is not 0, the disk reports no free space, and block-store cannot allocate any.
    pub fills: Cell<u32>,
    /// The free space that metadata sees if it is short of space while the blocks are not, as on a
    /// node with a small system disk.
    pub metadata_free_bytes: Cell<Option<u64>>,
    /// While this is not 0, syncs fail with EIO.
    pub sync_failures: Cell<u32>,
    /// The power fails during the sync after this many further ones.
    pub syncs_until_power_cut: Cell<Option<u64>>,
    durability: RefCell<Durability>,
    /// The contents after a power cut, until they replace the files.
    after_power_cut: Cell<Option<Image>>,
}

impl Disk {
    pub(crate) fn new(name: &str) -> Self {
        let disk = Self {
            root: name.into(),
            hangs: watch::Sender::new(0),
            fills: Cell::new(0),
            metadata_free_bytes: Cell::new(None),
            sync_failures: Cell::new(0),
            syncs_until_power_cut: Cell::new(None),
            durability: RefCell::default(),
            after_power_cut: Cell::new(None),
        };
        for directory in [disk.blocks(), disk.metadata()] {
            std::fs::create_dir_all(directory).expect("creating a data directory");
        }
        disk
    }

    /// The disk of the service that is running.
    pub(crate) fn current() -> &'static Self {
        &world()
            .current_node()
            .expect("only services sync and use pwrite")
            .disk
    }

    /// The directory of block-store.
    pub fn blocks(&self) -> PathBuf {
        self.root.join("blocks")
    }

    /// The directory of metadata.
    pub fn metadata(&self) -> PathBuf {
        self.root.join("metadata")
    }

    /// The free space that the disk reports.
    pub fn free_bytes(&self) -> u64 {
        if self.fills.get() > 0 {
            0
        } else {
            DISK_BYTES / 4 * 3
        }
    }

    /// The free space that the running service sees.
    pub(crate) fn visible_free_bytes(&self) -> u64 {
        match (self.metadata_free_bytes.get(), world().current_service()) {
            (Some(bytes), Some("metadata")) => bytes.min(self.free_bytes()),
            _ => self.free_bytes(),
        }
    }

    /// What a power cut at this moment could leave on the disk.
    pub fn image(&self) -> Image {
        self.durability.borrow().image_after_power_cut(&self.root)
    }

    /// Replaces all contents. The node must have no power.
    pub fn restore(&self, image: &Image) {
        self.after_power_cut.take();
        self.durability.take();
        for path in image.write_to(&self.root) {
            self.make_durable(&path);
        }
    }

    /// Counts a file or a directory as synced, after the simulator has changed it.
    pub fn make_durable(&self, path: &Path) {
        let file = File::open(path).expect("opening a changed file");
        self.durability.borrow_mut().record_sync(file.as_fd());
    }

    /// Decides what survives. The files change later, because the caller may be a service in the
    /// middle of a system call.
    pub(crate) fn cut_power(&self) {
        self.syncs_until_power_cut.set(None);
        self.after_power_cut.set(Some(self.image()));
        if world().current_node().is_none() {
            self.apply_power_cut();
        }
    }

    /// Makes the files show the result of the last power cut.
    pub fn apply_power_cut(&self) {
        if let Some(image) = self.after_power_cut.take() {
            self.restore(&image);
        }
    }

    async fn wait_while_hung(&self) {
        if *self.hangs.borrow() > 0 {
            let _ = self.hangs.subscribe().wait_for(|hangs| *hangs == 0).await;
        }
    }

    pub(crate) async fn wait_for_sync(&self) {
        random::sleep(0..=world().shape.sync_ms_max).await;
        self.wait_while_hung().await;
    }

    /// pwrite(2).
    pub(crate) fn write(
        &self,
        file: BorrowedFd<'_>,
        bytes: &[u8],
        offset: u64,
    ) -> Result<usize, Errno> {
        self.durability
            .borrow_mut()
            .record_write(file, offset, bytes.len() as u64);
        // pwritev(2) is not trapped.
        rustix::io::pwritev(file, &[IoSlice::new(bytes)], offset)
    }

    /// fsync(2) and fdatasync(2).
    pub(crate) fn sync(&self, file: BorrowedFd<'_>) -> Result<(), Errno> {
        match (self.syncs_until_power_cut.get(), world().current_node()) {
            (Some(0), Some(node)) => node.cut_power(),
            (syncs, _) => self
                .syncs_until_power_cut
                .set(syncs.map(|syncs| syncs.saturating_sub(1))),
        }
        if self.sync_failures.get() > 0 {
            return Err(Errno::IO);
        }
        self.durability.borrow_mut().record_sync(file);
        Ok(())
    }
}
