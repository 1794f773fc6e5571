//! Runs a sequence of jobs as a future, which `disks` polls from its loop, and the boot waits for.

use crate::Cause;
use jobs::{Grants, Job, Launcher, Task};
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use std::fmt;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// Starts jobs. Its descriptor is readable when one of their futures must be polled.
#[derive(Clone)]
pub struct Runner {
    launcher: Arc<Launcher>,
    epoll: Arc<OwnedFd>,
}

/// A future of a [`Runner`] that a loop polls. Dropping it kills its job.
pub struct Operation<T> {
    future: Pin<Box<dyn Future<Output = T>>>,
    /// The result of an operation that has ended before its first job.
    early: Option<T>,
    /// When it has started.
    pub started: Instant,
}

impl Runner {
    /// A runner without jobs.
    pub fn new(launcher: Arc<Launcher>) -> rustix::io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?.into();
        Ok(Self { launcher, epoll })
    }

    /// Starts the first job of `work`.
    pub fn start<T>(&self, work: impl AsyncFnOnce(&Self) -> T + 'static) -> Operation<T> {
        let runner = self.clone();
        let mut future = Box::pin(async move { work(&runner).await });
        Operation {
            early: poll(future.as_mut()),
            future,
            started: Instant::now(),
        }
    }

    /// Waits for `future`, which must be the only one of this runner.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            match poll(future.as_mut()) {
                Some(result) => return result,
                None => self.wait(Instant::now() + Duration::from_secs(1)),
            }
        }
    }

    /// Waits until a future must be polled, or until `deadline`.
    pub fn wait(&self, deadline: Instant) {
        let _ = runtime::wait([self.as_fd()], deadline);
    }

    /// Runs a job that gets no descriptor.
    pub(crate) async fn run<T: Task>(&self, task: &T) -> Result<T::Output, Cause> {
        self.run_with(task, Grants::default()).await
    }

    /// Runs a job.
    pub(crate) async fn run_with<T: Task>(
        &self,
        task: &T,
        grants: Grants<'_>,
    ) -> Result<T::Output, Cause> {
        let mut job = Job::start(&self.launcher, task, grants)?;

        // Closing a descriptor removes it from the set.
        for descriptor in job.descriptors() {
            epoll::add(self, descriptor, EventData::new_u64(0), EventFlags::IN)?;
        }
        let result = std::future::poll_fn(|_| job.turn().map_or(Poll::Pending, Poll::Ready));
        Ok(result.await?)
    }
}

impl AsFd for Runner {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}

impl fmt::Debug for Runner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Runner")
    }
}

impl<T> Operation<T> {
    /// Advances it without blocking. It must be dropped once it has returned its result.
    pub fn result(&mut self) -> Option<T> {
        self.early.take().or_else(|| poll(self.future.as_mut()))
    }
}

fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Option<F::Output> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}
