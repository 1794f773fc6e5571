//! The test implementation: the same four operations as system calls. It records them, and a
//! test can block them or make them fail.

use super::threads::{read_all, write_all};
use super::{Disk, DiskFile, SyncMode};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use tokio::sync::Notify;

/// A completed operation and its inode, in the order of completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// A write, with its number of bytes.
    Write { inode: u64, bytes: usize },
    /// A completed sync.
    Sync { inode: u64, sync: SyncMode },
}

/// State shared by the disk and its test.
#[derive(Default)]
pub(crate) struct TestState {
    pub(crate) events: RefCell<Vec<Event>>,
    /// While true, each sync waits for a permit.
    pub(crate) hold_syncs: Cell<bool>,
    /// Permits for single syncs while `hold_syncs` is true.
    pub(crate) permits: Cell<usize>,
    /// Wakes waiting syncs.
    pub(crate) resume: Notify,
    /// Number of syncs that are currently waiting.
    pub(crate) waiting_syncs: Cell<usize>,
    /// While true, every sync fails.
    pub(crate) fail_syncs: Cell<bool>,
    /// Reads of the file with this inode fail.
    pub(crate) unreadable_inode: Cell<u64>,
    /// If set, only the reads of that file that include this offset fail.
    pub(crate) unreadable_offset: Cell<Option<u64>>,
    /// The file system does not support leases.
    pub(crate) no_leases: Cell<bool>,
}

/// See [`TestState`].
#[derive(Clone, Default)]
pub(crate) struct TestDisk(pub(crate) Rc<TestState>);

pub(crate) struct TestFile {
    descriptor: OwnedFd,
    inode: u64,
    state: Rc<TestState>,
}

impl TestDisk {
    /// Lets all waiting syncs continue.
    pub(crate) fn release(&self) {
        self.0.hold_syncs.set(false);
        self.0.resume.notify_waiters();
    }

    /// Lets one waiting sync continue.
    pub(crate) fn release_one(&self) {
        self.0.permits.set(self.0.permits.get() + 1);
        self.0.resume.notify_waiters();
    }
}

impl Disk for TestDisk {
    type File = TestFile;

    fn has_no_writer(&self, file: BorrowedFd<'_>) -> Result<bool, Errno> {
        match self.0.no_leases.get() {
            true => Err(Errno::INVAL), // as the kernel's simple_nosetlease()
            false => crate::sys::has_no_writer(file),
        }
    }

    fn adopt(&self, descriptor: OwnedFd) -> TestFile {
        let inode = rustix::fs::fstat(&descriptor).map_or(0, |stat| stat.st_ino);
        TestFile {
            descriptor,
            inode,
            state: self.0.clone(),
        }
    }
}

impl AsFd for TestFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl DiskFile for TestFile {
    async fn read_at(
        &self,
        mut buffer: Vec<u8>,
        offset: u64,
        length: usize,
    ) -> (Result<(), Errno>, Vec<u8>) {
        tokio::task::yield_now().await; // as with the ring, other tasks run in between
        let is_included = |bad: u64| (offset..offset + length as u64).contains(&bad);
        if self.state.unreadable_inode.get() == self.inode
            && self.state.unreadable_offset.get().is_none_or(is_included)
        {
            return (Err(Errno::IO), buffer);
        }
        // Unoptimised, `resize` writes one byte at a time.
        buffer.clear();
        buffer.extend_from_slice(&vec![0; length]);
        (read_all(&self.descriptor, &mut buffer, offset), buffer)
    }

    async fn write_at(&self, buffer: Vec<u8>, offset: u64) -> (Result<(), Errno>, Vec<u8>) {
        tokio::task::yield_now().await;
        if let Err(errno) = write_all(&self.descriptor, &buffer, offset) {
            return (Err(errno), buffer);
        }
        self.state.events.borrow_mut().push(Event::Write {
            inode: self.inode,
            bytes: buffer.len(),
        });
        (Ok(()), buffer)
    }

    async fn sync(&self, sync: SyncMode) -> Result<(), Errno> {
        self.state
            .waiting_syncs
            .set(self.state.waiting_syncs.get() + 1);
        tokio::task::yield_now().await;
        while self.state.hold_syncs.get() {
            if let Some(left) = self.state.permits.get().checked_sub(1) {
                self.state.permits.set(left);
                break;
            }
            self.state.resume.notified().await;
        }
        self.state
            .waiting_syncs
            .set(self.state.waiting_syncs.get() - 1);
        if self.state.fail_syncs.get() {
            return Err(Errno::IO);
        }
        self.state.events.borrow_mut().push(Event::Sync {
            inode: self.inode,
            sync,
        });
        Ok(())
    }

    async fn fallocate(&self, mode: FallocateFlags, offset: u64, length: u64) -> Result<(), Errno> {
        tokio::task::yield_now().await;
        rustix::fs::fallocate(&self.descriptor, mode, offset, length)
    }
}
