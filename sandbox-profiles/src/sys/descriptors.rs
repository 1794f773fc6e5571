//! The initial descriptor table of a new program.

use super::result;
use rustix::io::Errno;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The fixed descriptor numbers of a new process; all higher ones are closed.
#[derive(Clone, Copy)]
#[repr(i32)]
pub(crate) enum Slot {
    /// Standard input: /dev/null.
    Input = 0,
    /// Standard output: /dev/null.
    Output = 1,
    /// Standard error: the log.
    Error = 2,
    /// The start channel.
    Start = 3,
    /// The program, until exec.
    Program = 4,
    /// The report to the spawner, until exec.
    Report = 5,
}

impl Slot {
    /// The first number that is not a slot.
    pub(crate) const END: i32 = 6;
}

/// Puts a copy of `descriptor` at `slot`, open across exec only where the new program needs it.
///
/// Only for a child before exec: a descriptor that was at the slot is closed, although other code
/// owns it.
pub(crate) fn place(descriptor: BorrowedFd<'_>, slot: Slot) -> Result<(), Errno> {
    let flags = match slot {
        Slot::Program | Slot::Report => libc::O_CLOEXEC,
        Slot::Input | Slot::Output | Slot::Error | Slot::Start => 0,
    };
    place_at(descriptor, slot as i32, flags)
}

/// Puts a copy of `descriptor` at `number`, with close-on-exec set.
#[cfg(feature = "learn")]
pub(crate) fn place_high(descriptor: BorrowedFd<'_>, number: i32) -> Result<(), Errno> {
    place_at(descriptor, number, libc::O_CLOEXEC)
}

fn place_at(descriptor: BorrowedFd<'_>, number: i32, flags: i32) -> Result<(), Errno> {
    // SAFETY: dup3 touches no memory. The descriptor that it replaces belongs to the parent's code,
    // which this process never runs again.
    let returned = unsafe { libc::dup3(descriptor.as_raw_fd(), number, flags) };
    result(returned.into()).map(|_| ())
}

/// A descriptor at a slot, for calls between `place` and exec.
pub(crate) fn at(slot: Slot) -> BorrowedFd<'static> {
    // SAFETY: only the child calls this, after `place` has filled the slot, and never closes it.
    unsafe { BorrowedFd::borrow_raw(slot as i32) }
}

/// The report channel, at the number passed to `place_high`.
#[cfg(feature = "learn")]
pub(crate) fn at_high(number: i32) -> BorrowedFd<'static> {
    // SAFETY: as for `at`, after `place_high`.
    unsafe { BorrowedFd::borrow_raw(number) }
}

/// Closes an inherited descriptor. Only for a child before exec, which must not use it again.
pub(crate) fn close(descriptor: BorrowedFd<'_>) {
    // SAFETY: the descriptor is owned by the parent's code, which this process never runs again.
    unsafe { libc::close(descriptor.as_raw_fd()) };
}

/// Closes every descriptor from `first` on.
///
/// Only for a child before exec, which no longer needs the inherited descriptors. Setting
/// close-on-exec is not enough: they would occupy all numbers below RLIMIT_NOFILE until then.
pub(crate) fn close_from(first: i32) -> Result<(), Errno> {
    // SAFETY: close_range touches no memory. The descriptors are owned by the parent's code, which
    // this process never runs again, not even destructors.
    let returned = unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, 0) };
    result(returned).map(|_| ())
}
