//! Every access to an extra disk, with a time limit.
//!
//! A disk is *stalled* while an operation has waited for one [`TICK`], and new blocks then prefer
//! other disks. After [`TICKS_MAX`] it is *hung*: it has failed, and is not even read. Counting ticks
//! keeps a suspended machine from looking like a hung disk.

use super::{ExtraDisk, probe};
use crate::charge::Charge;
use crate::data_dir::Directory;
use crate::data_dir::names::WRITING;
use crate::disk::{Disk, DiskFile, SyncMode};
use protocol::message;
use rustix::io::Errno;
use std::pin::pin;
use std::sync::mpsc;
use std::time::Duration;

/// The error of every operation on a hung disk. No file system returns it.
pub(crate) const HUNG: Errno = Errno::TIME;
const TICK: Duration = Duration::from_secs(5);
/// Longer than a hard disk needs to spin up, and shorter than the timeouts of clients and peers.
const TICKS_MAX: u32 = 6;

impl ExtraDisk {
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_operations.get() > 0
    }

    fn ensure_not_hung(&self) -> Result<(), Errno> {
        if self.is_hung.get() {
            Err(HUNG)
        } else {
            Ok(())
        }
    }

    fn declare_hung(&self) -> Errno {
        if !self.has_failed() {
            self.fail_with(message!("disk-not-responding", "it does not respond"));
            self.hang_signal.notify_one();
        }
        self.is_hung.set(true);
        HUNG
    }

    /// Waits for `work`; `None` at the time limit.
    async fn with_time_limit<T>(&self, work: impl Future<Output = T>) -> Result<Option<T>, Errno> {
        let (mut work, mut stall) = (pin!(work), None);
        for _ in 0..TICKS_MAX {
            self.ensure_not_hung()?;
            if let Ok(result) = tokio::time::timeout(TICK, &mut work).await {
                return Ok(Some(result));
            }
            stall.get_or_insert_with(|| Charge::new(&self.stalled_operations, 1));
        }
        Ok(None)
    }

    /// Runs a read of an open file. A timeout fails only the read: a disk can spend minutes on one
    /// bad sector.
    pub(crate) async fn read<T>(&self, read: impl Future<Output = T>) -> Result<T, Errno> {
        self.with_time_limit(read).await?.ok_or(Errno::TIMEDOUT)
    }

    /// Runs a write, sync or allocation on an open file.
    pub(crate) async fn write<T>(&self, write: impl Future<Output = T>) -> Result<T, Errno> {
        let _permit = self.writes.acquire().await;
        self.with_time_limit(write)
            .await?
            .ok_or_else(|| self.declare_hung())
    }

    /// Runs a job on the disk's thread. Waits as long as earlier jobs make progress.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Directory) -> Result<T, Errno> + Send + 'static,
    ) -> Result<T, Errno> {
        let mut response = pin!(self.thread.run(job));
        loop {
            let job_count = self.thread.job_count();
            if let Some(result) = self.with_time_limit(&mut response).await? {
                self.collect_error();
                return result;
            }
            if self.thread.job_count() == job_count {
                return Err(self.declare_hung());
            }
        }
    }

    /// Like [`ExtraDisk::call`], but no other task runs meanwhile. Only for the start of the store,
    /// and for files that the disk has just reported as damaged or missing.
    pub(super) fn call_blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Directory) -> Result<T, Errno> + Send + 'static,
    ) -> Result<T, Errno> {
        self.ensure_not_hung()?;
        let (reply, response) = mpsc::channel();
        self.thread.submit(move |root| drop(reply.send(job(root))));
        let result = (0..TICKS_MAX).find_map(|_| response.recv_timeout(TICK).ok());
        result.unwrap_or_else(|| Err(self.declare_hung()))
    }

    /// Queues a job. Its error fails the disk before any later [`ExtraDisk::call`] returns.
    pub(crate) fn submit(
        &self,
        operation: &'static str,
        job: impl FnOnce(&Directory) -> Result<(), Errno> + Send + 'static,
    ) {
        if self.is_hung.get() {
            return;
        }
        let first_error = self.thread_error.clone();
        self.thread.submit(move |root| {
            if let Err(errno) = job(root) {
                first_error.get_or_init(|| (operation, errno));
            }
        });
    }

    pub(super) fn collect_error(&self) {
        if let Some((operation, errno)) = self.thread_error.get() {
            self.fail(operation, *errno);
        }
    }

    /// Waits for the jobs that are queued. Does not access the disk.
    pub(crate) async fn finish_jobs(&self) {
        let _ = self.call(|_| Ok(())).await; // a hung disk has been reported
    }

    /// Waits until the disk has hung and responds again. Returns whether it accepts writes then.
    pub(crate) async fn wait_for_recovery(&self, backend: &impl Disk) -> bool {
        self.hang_signal.notified().await;
        let probed = self
            .thread
            .run(|root| probe(root).and_then(|()| root.open_directory(WRITING)));
        match probed.await {
            Ok(directory) => backend.adopt(directory).sync(SyncMode::All).await.is_ok(),
            Err(_) => false,
        }
    }
}
