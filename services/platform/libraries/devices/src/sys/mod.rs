//! The calls that no library wraps: the watchdog, and the kernel's console.
#![allow(unsafe_code, reason = "ioctl(2)")]

use rustix::io::Errno;
use rustix::ioctl::{Setter, Updater, ioctl, opcode};
use std::os::fd::AsFd;

/// `WDIOC_SETTIMEOUT` of <linux/watchdog.h>: the seconds after which the watchdog resets the
/// machine unless it is pinged. Returns the timeout that the device has set.
pub(crate) fn set_watchdog_timeout(watchdog: impl AsFd, seconds: i32) -> Result<i32, Errno> {
    const SETTIMEOUT: rustix::ioctl::Opcode = opcode::read_write::<i32>(b'W', 6);
    let mut seconds = seconds;
    // SAFETY: this ioctl reads and writes one int at the pointer, which `Updater` passes.
    let request = unsafe { Updater::<SETTIMEOUT, i32>::new(&mut seconds) };
    // SAFETY: any descriptor is valid; one that is not a watchdog returns ENOTTY.
    unsafe { ioctl(watchdog, request) }?;
    Ok(seconds)
}

/// `TIOCLINUX` with `TIOCL_SETKMSGREDIRECT` (ioctl_console(2)): the kernel prints its messages on
/// this virtual terminal instead of the visible one. Needs CAP_SYS_ADMIN.
pub(crate) fn redirect_kernel_messages(console: impl AsFd, terminal: u8) -> Result<(), Errno> {
    const TIOCLINUX: rustix::ioctl::Opcode = 0x541C;
    const SETKMSGREDIRECT: u8 = 11;
    // SAFETY: with this subcode, the ioctl reads two bytes at the pointer, which `Setter` passes.
    let request = unsafe { Setter::<TIOCLINUX, [u8; 2]>::new([SETKMSGREDIRECT, terminal]) };
    // SAFETY: any descriptor is valid; one that is not a virtual terminal returns an error.
    unsafe { ioctl(console, request) }
}
