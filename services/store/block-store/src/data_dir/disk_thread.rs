//! A thread for the system calls that take names on one extra disk, because they block while the
//! disk spins up or hangs.
//!
//! Jobs run in order. So a rename or removal need not be awaited: every later job sees its effect.
//! The queue is bounded by the calls in progress, because a task that removes a batch of blocks waits
//! for the thread afterwards.

use super::Directory;
use rustix::io::Errno;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;

type Job = Box<dyn FnOnce(&Directory) + Send>;

/// The thread exits when this is dropped.
#[derive(Debug)]
pub(super) struct DiskThread {
    jobs: mpsc::Sender<Job>,
    job_count: Arc<AtomicU64>,
}

impl DiskThread {
    pub(super) fn start(root: Arc<Directory>) -> Result<Self, Errno> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let job_count = Arc::<AtomicU64>::default();
        let count = job_count.clone();
        let started = std::thread::Builder::new().spawn(move || {
            for job in queue {
                job(&root);
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        started.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::AGAIN))?;
        Ok(Self { jobs, job_count })
    }

    /// The number of jobs that have ended.
    pub(super) fn job_count(&self) -> u64 {
        self.job_count.load(Ordering::Relaxed)
    }

    pub(super) fn submit(&self, job: impl FnOnce(&Directory) + Send + 'static) {
        let _ = self.jobs.send(Box::new(job)); // the thread outlives the sender
    }

    /// Runs a job, without a time limit.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Directory) -> Result<T, Errno> + Send + 'static,
    ) -> Result<T, Errno> {
        let (reply, response) = oneshot::channel();
        self.submit(move |root| drop(reply.send(job(root))));
        response.await.unwrap_or(Err(Errno::IO))
    }
}
