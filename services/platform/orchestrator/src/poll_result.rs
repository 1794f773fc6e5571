//! The descriptors that have ended the loop's wait. With them, an iteration makes system calls only
//! for the processes that need attention.

use protocol::channel::ReceiveBuffer;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Instant;
use supervision::{Event, SupervisedProcess};

/// It may be outdated: a reused number costs one needless check, and a later event ends the next
/// wait at once.
pub(crate) struct PollResult {
    with_events: Vec<RawFd>,
    at: Instant,
}

impl PollResult {
    /// See [`runtime::wait`].
    pub(crate) fn wait<'a>(
        descriptors: impl Iterator<Item = BorrowedFd<'a>>,
        until: Instant,
    ) -> Result<Self, Errno> {
        let watch = |one| PollFd::from_borrowed_fd(one, PollFlags::IN);
        let mut set = Vec::from_iter(descriptors.map(watch));
        runtime::wait_on(&mut set, until)?;
        set.retain(|one| !one.revents().is_empty());
        Ok(Self {
            with_events: set.iter().map(|one| one.as_fd().as_raw_fd()).collect(),
            at: Instant::now(),
        })
    }

    pub(crate) fn has_event(&self, descriptor: BorrowedFd<'_>) -> bool {
        self.with_events.contains(&descriptor.as_raw_fd())
    }

    /// Calls [`SupervisedProcess::turn`] if the process had an event, or has reached its deadline.
    pub(crate) fn turn(
        &self,
        process: &mut SupervisedProcess,
        buffer: &mut ReceiveBuffer,
    ) -> Vec<Event> {
        let is_due = process.deadline().is_some_and(|at| at <= self.at)
            || process.descriptors().any(|one| self.has_event(one));
        match is_due {
            true => process.turn(Instant::now(), buffer),
            false => Vec::new(),
        }
    }
}
