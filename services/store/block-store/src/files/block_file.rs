//! An open file or directory on any disk. On an extra disk, its operations have that disk's limits.

use super::Files;
use crate::data_dir::{DATA_DIRECTORY, DiskNumber, ExtraDisk};
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::shared::Shared;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

pub(crate) struct BlockFile<D: Disk> {
    file: D::File,
    shared: Rc<Shared>,
    pub(super) disk: DiskNumber,
}

impl<D: Disk> Files<D> {
    /// Takes ownership of a descriptor on `disk`.
    pub(crate) fn adopt(&self, disk: DiskNumber, descriptor: OwnedFd) -> BlockFile<D> {
        BlockFile {
            file: self.disk.adopt(descriptor),
            shared: self.shared.clone(),
            disk,
        }
    }

    /// Syncs a file within the limit of concurrent syncs of its disk.
    pub(super) async fn sync(&self, file: &BlockFile<D>, mode: SyncMode) -> Result<(), Errno> {
        let _permit = match file.disk {
            DATA_DIRECTORY => self.syncs.acquire().await.ok(),
            _ => None,
        };
        file.sync(mode).await
    }
}

impl<D: Disk> BlockFile<D> {
    pub(super) fn extra_disk(&self) -> Option<&ExtraDisk> {
        self.shared.data_dir.extra(self.disk)
    }

    async fn change<T>(&self, operation: impl Future<Output = T>) -> Result<T, Errno> {
        match self.extra_disk() {
            // Boxed, so that the futures of a node without extra disks stay small.
            Some(disk) => Box::pin(disk.write(operation)).await,
            None => Ok(operation.await),
        }
    }
}

impl<D: Disk> AsFd for BlockFile<D> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl<D: Disk> DiskFile for BlockFile<D> {
    async fn read_at(
        &self,
        buffer: Vec<u8>,
        offset: u64,
        length: usize,
    ) -> (Result<(), Errno>, Vec<u8>) {
        let read = self.file.read_at(buffer, offset, length);
        match self.extra_disk() {
            Some(disk) => Box::pin(disk.read(read))
                .await
                .unwrap_or_else(without_buffer),
            None => read.await,
        }
    }

    async fn write_at(&self, buffer: Vec<u8>, offset: u64) -> (Result<(), Errno>, Vec<u8>) {
        let written = self.change(self.file.write_at(buffer, offset)).await;
        written.unwrap_or_else(without_buffer)
    }

    async fn sync(&self, mode: SyncMode) -> Result<(), Errno> {
        self.change(self.file.sync(mode)).await?
    }

    async fn fallocate(&self, mode: FallocateFlags, offset: u64, length: u64) -> Result<(), Errno> {
        self.change(self.file.fallocate(mode, offset, length))
            .await?
    }
}

/// The ring keeps the buffer of an operation that has timed out.
fn without_buffer(errno: Errno) -> (Result<(), Errno>, Vec<u8>) {
    (Err(errno), Vec::new())
}
