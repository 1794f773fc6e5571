//! The call that enables the loopback interface, which no library wraps.
#![allow(unsafe_code, reason = "ioctl(2)")]

use rustix::io::Errno;
use rustix::ioctl::{Updater, ioctl};
use std::os::fd::AsFd;

/// `struct ifreq` (netdevice(7)): the name, the member `ifr_flags` of its union, and the rest of
/// the union.
#[repr(C)]
struct InterfaceFlags {
    name: [u8; 16],
    flags: i16,
    rest: [u8; 22],
}

/// `SIOCSIFFLAGS` with the flag "up" for the loopback interface. `socket` is any socket of the
/// network namespace; needs CAP_NET_ADMIN.
pub(crate) fn enable_loopback(socket: impl AsFd) -> Result<(), Errno> {
    const SIOCSIFFLAGS: rustix::ioctl::Opcode = 0x8914;
    const UP: i16 = 1;
    let mut request = InterfaceFlags {
        name: *b"lo\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
        flags: UP,
        rest: [0; 22],
    };
    // SAFETY: this ioctl reads a `struct ifreq` at the pointer, and `request` has its layout and
    // size (40 bytes).
    let request = unsafe { Updater::<SIOCSIFFLAGS, InterfaceFlags>::new(&mut request) };
    // SAFETY: any descriptor is valid; one that is not a socket returns ENOTTY.
    unsafe { ioctl(socket, request) }
}
