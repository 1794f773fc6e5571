//! seccomp: installing a filter, and the listener's ioctls.
//!
//! Source: seccomp(2), seccomp_unotify(2).

use super::result;
use rustix::io::Errno;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

/// A trapped system call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Notification {
    /// Identifies the call while it is pending.
    pub(crate) id: u64,
    /// The calling thread's id in this process's PID namespace.
    pub(crate) tid: u32,
    /// The system call's number.
    pub(crate) number: u32,
    /// The argument registers. Pointers refer to the caller's memory, which may change at any time.
    pub(crate) args: [u64; 6],
}

/// Installs a filter. Needs no_new_privs or CAP_SYS_ADMIN.
#[cfg_attr(
    feature = "learn",
    allow(dead_code, reason = "unused in learning mode")
)]
pub(crate) fn install(filter: &[libc::sock_filter]) -> Result<(), Errno> {
    set_mode_filter(filter, 0).map(|_| ())
}

/// Installs a filter and returns its listener, with close-on-exec set.
///
/// Only a fatal signal interrupts a call that the supervisor has received (WAIT_KILLABLE_RECV).
/// Otherwise a signal would restart the call, and a ring would be created twice.
pub(crate) fn install_with_listener(filter: &[libc::sock_filter]) -> Result<OwnedFd, Errno> {
    let flags =
        libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    let number = set_mode_filter(filter, flags)?;
    let number = RawFd::try_from(number).map_err(|_| Errno::BADF)?;
    // SAFETY: the kernel has just created this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

fn set_mode_filter(
    filter: &[libc::sock_filter],
    flags: libc::c_ulong,
) -> Result<libc::c_long, Errno> {
    let len = u16::try_from(filter.len()).map_err(|_| Errno::TOOBIG)?;
    // The kernel only reads the filter; its C type has no const.
    let program = libc::sock_fprog {
        len,
        filter: filter.as_ptr().cast_mut(),
    };
    // SAFETY: the program points to `len` instructions that outlive the call.
    result(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const program,
        )
    })
}

/// Receives one pending call. ENOENT if the caller was killed in the meantime.
///
/// Blocks if no call is pending: poll first.
pub(crate) fn receive(listener: BorrowedFd<'_>) -> Result<Notification, Errno> {
    // SAFETY: all-zero is a valid seccomp_notif, and the kernel requires it.
    let mut raw: libc::seccomp_notif = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes one seccomp_notif to `raw`.
    let returned = unsafe {
        libc::ioctl(
            listener.as_raw_fd(),
            libc::SECCOMP_IOCTL_NOTIF_RECV,
            &raw mut raw,
        )
    };
    result(returned.into())?;
    // x32 ABI call numbers have bit 30 set and match none of our rules.
    let number = u32::try_from(raw.data.nr).unwrap_or(u32::MAX);
    Ok(Notification {
        id: raw.id,
        tid: raw.pid,
        number,
        args: raw.data.args,
    })
}

/// Whether the call is still pending: if not, its thread id may have been reused by now.
pub(crate) fn is_pending(listener: BorrowedFd<'_>, call: &Notification) -> bool {
    let id = call.id;
    // SAFETY: the kernel reads one u64.
    let returned = unsafe {
        libc::ioctl(
            listener.as_raw_fd(),
            libc::SECCOMP_IOCTL_NOTIF_ID_VALID,
            &raw const id,
        )
    };
    returned == 0
}

/// Lets the call continue into the kernel.
pub(crate) fn continue_call(listener: BorrowedFd<'_>, call: &Notification) -> Result<(), Errno> {
    respond(
        listener,
        call,
        0,
        libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
    )
}

/// Makes the call return 0, without running it.
pub(crate) fn succeed(listener: BorrowedFd<'_>, call: &Notification) -> Result<(), Errno> {
    respond(listener, call, 0, 0)
}

/// Makes the call fail with `error`.
pub(crate) fn fail(
    listener: BorrowedFd<'_>,
    call: &Notification,
    error: Errno,
) -> Result<(), Errno> {
    respond(listener, call, -error.raw_os_error(), 0)
}

fn respond(
    listener: BorrowedFd<'_>,
    call: &Notification,
    error: i32,
    flags: u32,
) -> Result<(), Errno> {
    let response = libc::seccomp_notif_resp {
        id: call.id,
        val: 0,
        error,
        flags,
    };
    // SAFETY: the kernel reads one seccomp_notif_resp.
    let returned = unsafe {
        libc::ioctl(
            listener.as_raw_fd(),
            libc::SECCOMP_IOCTL_NOTIF_SEND,
            &raw const response,
        )
    };
    result(returned.into()).map(|_| ())
}

/// Installs `descriptor` in the calling process with close-on-exec set, and makes the call return
/// its number.
pub(crate) fn inject_descriptor(
    listener: BorrowedFd<'_>,
    call: &Notification,
    descriptor: BorrowedFd<'_>,
) -> Result<(), Errno> {
    let request = libc::seccomp_notif_addfd {
        id: call.id,
        flags: libc::SECCOMP_ADDFD_FLAG_SEND as u32,
        srcfd: descriptor.as_raw_fd() as u32,
        newfd: 0,
        newfd_flags: libc::O_CLOEXEC as u32,
    };
    // SAFETY: the kernel reads one seccomp_notif_addfd.
    let returned = unsafe {
        libc::ioctl(
            listener.as_raw_fd(),
            libc::SECCOMP_IOCTL_NOTIF_ADDFD,
            &raw const request,
        )
    };
    result(returned.into()).map(|_| ())
}
