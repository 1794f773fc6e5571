//! The I/O backend of block-store, in place of io_uring.

use super::Disk;
use block_store::disk::{DiskFile, SyncMode};
use rustix::buffer::spare_capacity;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

#[derive(Clone, Copy)]
pub(crate) struct SimulatedRing(pub(crate) &'static Disk);

pub(crate) struct SimulatedFile {
    disk: &'static Disk,
    descriptor: OwnedFd,
}

impl block_store::disk::Disk for SimulatedRing {
    type File = SimulatedFile;

    fn adopt(&self, descriptor: OwnedFd) -> SimulatedFile {
        SimulatedFile {
            disk: self.0,
            descriptor,
        }
    }
}

impl AsFd for SimulatedFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl SimulatedFile {
    /// Lets other tasks run, as the ring does. Most operations only reach the page cache.
    async fn submit(&self) {
        match crate::random::chance(10) {
            true => self.disk.wait_for_sync().await,
            false => tokio::task::yield_now().await,
        }
        self.disk.wait_while_hung().await;
    }
}

impl DiskFile for SimulatedFile {
    async fn read_at(
        &self,
        mut buffer: Vec<u8>,
        offset: u64,
        length: usize,
    ) -> (Result<(), Errno>, Vec<u8>) {
        self.submit().await;
        buffer.clear();
        buffer.reserve_exact(length);
        let read = rustix::io::pread(self, spare_capacity(&mut buffer), offset);
        buffer.truncate(length);
        (read.map(drop), buffer)
    }

    async fn write_at(&self, buffer: Vec<u8>, offset: u64) -> (Result<(), Errno>, Vec<u8>) {
        self.submit().await;
        let written = self.disk.write(self.as_fd(), &buffer, offset);
        (
            written.map(|count| assert_eq!(count, buffer.len(), "/dev/shm is full")),
            buffer,
        )
    }

    async fn sync(&self, _: SyncMode) -> Result<(), Errno> {
        self.disk.wait_for_sync().await;
        let synced = self.disk.sync(self.as_fd());
        // The sync does not cover what is written before its caller resumes.
        self.submit().await;
        synced
    }

    async fn fallocate(&self, mode: FallocateFlags, offset: u64, length: u64) -> Result<(), Errno> {
        self.submit().await;
        if self.disk.free_bytes() < length && !mode.contains(FallocateFlags::PUNCH_HOLE) {
            return Err(Errno::NOSPC);
        }
        rustix::fs::fallocate(self, mode, offset, length)
    }
}
