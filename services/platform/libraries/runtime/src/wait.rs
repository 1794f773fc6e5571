//! Waits with poll(2) for an event or a deadline, for loops that are too small for an async
//! runtime.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::os::fd::BorrowedFd;
use std::time::Instant;

/// Returns when one of `descriptors` is readable or has hung up, and at the latest at `until`.
///
/// # Errors
///
/// The errors of poll(2). A signal (`EINTR`) counts as an event.
pub fn wait<'a>(
    descriptors: impl IntoIterator<Item = BorrowedFd<'a>>,
    until: Instant,
) -> Result<(), Errno> {
    let set = descriptors.into_iter();
    wait_for(
        set.map(|one| PollFd::from_borrowed_fd(one, PollFlags::IN)),
        until,
    )
}

/// Like [`wait`], for events other than readability.
///
/// # Errors
///
/// As [`wait`].
pub fn wait_for<'a>(
    set: impl IntoIterator<Item = PollFd<'a>>,
    until: Instant,
) -> Result<(), Errno> {
    let mut set: Vec<PollFd<'a>> = set.into_iter().collect();
    wait_on(&mut set, until)
}

/// Like [`wait_for`], for callers that need the events of each descriptor afterwards.
///
/// # Errors
///
/// As [`wait`].
pub fn wait_on(set: &mut [PollFd<'_>], until: Instant) -> Result<(), Errno> {
    let left = until.saturating_duration_since(Instant::now());
    // Use nanosecond precision: a wait that ends early would make the loop spin until the deadline.
    let left = Timespec {
        tv_sec: left.as_secs().min(3_600) as i64,
        tv_nsec: i64::from(left.subsec_nanos()),
    };
    match poll(set, Some(&left)) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(errno) => Err(errno),
    }
}
