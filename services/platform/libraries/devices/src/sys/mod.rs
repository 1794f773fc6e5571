//! The calls that no library wraps: the loopback interface, the watchdog, quotas.
#![allow(unsafe_code, reason = "ioctl(2), quotactl_fd(2)")]

use rustix::io::Errno;
use rustix::ioctl::{Setter, Updater, ioctl, opcode};
use std::os::fd::{AsFd, AsRawFd};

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

/// Sets a user's disk quota on the file system of `file`, with one inode per 4 KiB. 0 removes the
/// limit. Needs CAP_SYS_ADMIN, and a file system with quotas.
pub fn set_quota(file: impl AsFd, user: u32, kib: u64) -> std::io::Result<()> {
    let quota = libc::dqblk {
        dqb_bhardlimit: kib,
        dqb_bsoftlimit: 0,
        dqb_curspace: 0,
        dqb_ihardlimit: kib / 4,
        dqb_isoftlimit: 0,
        dqb_curinodes: 0,
        dqb_btime: 0,
        dqb_itime: 0,
        dqb_valid: libc::QIF_LIMITS,
    };
    let command = libc::QCMD(libc::Q_SETQUOTA, libc::USRQUOTA);
    // SAFETY: this command reads one `dqblk` at the pointer, which outlives the call.
    match unsafe {
        libc::syscall(
            libc::SYS_quotactl_fd,
            file.as_fd().as_raw_fd(),
            command,
            user,
            &raw const quota,
        )
    } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}
