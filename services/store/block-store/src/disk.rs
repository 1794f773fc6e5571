//! The store's own file I/O: four operations, through io_uring in production and through plain
//! system calls in tests.
//!
//! This module opens no file. A [`Disk`] adopts descriptors that were opened with openat(2) below
//! the data directory, so that the ring can be restricted to READ, WRITE, FSYNC and FALLOCATE.
//! (tokio-uring uses ASYNC_CANCEL on shutdown, but this process never shuts the runtime down.)

use crate::sys;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// An I/O backend that wraps descriptors as files.
pub trait Disk: 'static {
    /// The type of its files.
    type File: DiskFile;

    /// Takes ownership of the descriptor. It is closed when the file is dropped and its last
    /// operation has ended.
    fn adopt(&self, descriptor: OwnedFd) -> Self::File;

    /// See [`sys::has_no_writer`]. Fails if the file system does not support leases.
    fn has_no_writer(&self, file: BorrowedFd<'_>) -> Result<bool, Errno> {
        sys::has_no_writer(file)
    }
}

/// What a sync must cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncMode {
    /// File contents, and the metadata needed to read them (fdatasync).
    Data,
    /// Directory entries, or a changed file length (fsync).
    All,
}

/// One open file. Offsets are absolute; the descriptor's own offset never moves.
pub trait DiskFile: AsFd + 'static {
    /// Reads at most `length` bytes from `offset` into `buffer`, and replaces its contents. A short
    /// read means end of file.
    fn read_at(
        &self,
        buffer: Vec<u8>,
        offset: u64,
        length: usize,
    ) -> impl Future<Output = (Result<(), Errno>, Vec<u8>)>;

    /// Writes all of `buffer` at `offset`, and returns the buffer.
    fn write_at(
        &self,
        buffer: Vec<u8>,
        offset: u64,
    ) -> impl Future<Output = (Result<(), Errno>, Vec<u8>)>;

    /// Waits until all earlier writes are on disk. After an error the file's state is unknown, and
    /// the process must exit.
    fn sync(&self, sync: SyncMode) -> impl Future<Output = Result<(), Errno>>;

    /// fallocate(2).
    fn fallocate(
        &self,
        mode: FallocateFlags,
        offset: u64,
        length: u64,
    ) -> impl Future<Output = Result<(), Errno>>;
}

/// The io_uring backend. Works only inside a tokio-uring runtime.
#[derive(Debug, Clone, Copy, Default)]
pub struct Ring;

/// A file opened through [`Ring`].
#[derive(Debug)]
pub struct RingFile {
    file: tokio_uring::fs::File,
}

impl Disk for Ring {
    type File = RingFile;

    fn adopt(&self, descriptor: OwnedFd) -> RingFile {
        RingFile {
            file: tokio_uring::fs::File::from_std(descriptor.into()),
        }
    }
}

impl AsFd for RingFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        sys::borrow(&self.file)
    }
}

impl DiskFile for RingFile {
    async fn read_at(
        &self,
        mut buffer: Vec<u8>,
        offset: u64,
        length: usize,
    ) -> (Result<(), Errno>, Vec<u8>) {
        use tokio_uring::buf::BoundedBuf;
        buffer.clear();
        buffer.reserve_exact(length);
        let mut at = 0;
        while at < length {
            let (read, part) = self
                .file
                .read_at(buffer.slice(at..length), offset + at as u64)
                .await;
            buffer = part.into_inner();
            match read {
                Ok(0) => break,
                Ok(count) => at += count,
                Err(error) => match errno(&error) {
                    Errno::INTR | Errno::AGAIN => {}
                    errno => return (Err(errno), buffer),
                },
            }
        }
        (Ok(()), buffer)
    }

    async fn write_at(&self, buffer: Vec<u8>, offset: u64) -> (Result<(), Errno>, Vec<u8>) {
        let (written, buffer) = self.file.write_all_at(buffer, offset).await;
        (written.map_err(|error| errno(&error)), buffer)
    }

    async fn sync(&self, sync: SyncMode) -> Result<(), Errno> {
        match sync {
            SyncMode::Data => self.file.sync_data().await,
            SyncMode::All => self.file.sync_all().await,
        }
        .map_err(|error| errno(&error))
    }

    async fn fallocate(&self, mode: FallocateFlags, offset: u64, length: u64) -> Result<(), Errno> {
        // The flag bits match those of the system call, and fit in an `i32`.
        let mode = mode.bits().cast_signed();
        let result = self.file.fallocate(offset, length, mode).await;
        result.map_err(|error| errno(&error))
    }
}

/// The errno of `error`. tokio-uring's own errors (a zero-length write) map to `EIO`.
fn errno(error: &std::io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}

#[cfg(test)]
pub(crate) mod testing {
    //! The test implementation: the same four operations as system calls. It records them, and a
    //! test can block them or make them fail.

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
            buffer.clear();
            buffer.resize(length, 0);
            let mut at = 0;
            while at < length {
                let part = buffer.get_mut(at..).unwrap_or_default();
                match rustix::io::pread(&self.descriptor, part, offset + at as u64) {
                    Ok(0) => break,
                    Ok(count) => at += count,
                    Err(errno) => return (Err(errno), buffer),
                }
            }
            buffer.truncate(at);
            (Ok(()), buffer)
        }

        async fn write_at(&self, buffer: Vec<u8>, offset: u64) -> (Result<(), Errno>, Vec<u8>) {
            tokio::task::yield_now().await;
            let mut at = 0;
            while let Some(part) = buffer.get(at..).filter(|part| !part.is_empty()) {
                match rustix::io::pwrite(&self.descriptor, part, offset + at as u64) {
                    Ok(count) => at += count,
                    Err(errno) => return (Err(errno), buffer),
                }
            }
            self.state.events.borrow_mut().push(Event::Write {
                inode: self.inode,
                bytes: at,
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

        async fn fallocate(
            &self,
            mode: FallocateFlags,
            offset: u64,
            length: u64,
        ) -> Result<(), Errno> {
            tokio::task::yield_now().await;
            rustix::fs::fallocate(&self.descriptor, mode, offset, length)
        }
    }
}
