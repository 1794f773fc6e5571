//! clone3: a child process with its pidfd, in a cgroup and a PID namespace of its own.

use super::result;
use rustix::io::Errno;
use rustix::process::Pid;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

/// Options of clone3.
#[derive(Clone, Copy)]
pub(crate) struct CloneOptions<'a> {
    /// Starts the child as PID 1 of a new PID namespace.
    pub(crate) new_pid_namespace: bool,
    /// Starts the child in a new user namespace, which also owns its PID namespace.
    pub(crate) new_user_namespace: bool,
    /// Starts the child in this v2 cgroup.
    pub(crate) cgroup: Option<BorrowedFd<'a>>,
}

/// Forks this process. The new process runs `child` and exits with the returned status.
///
/// Only the calling thread is copied. Locks held by other threads, including the allocator's, stay
/// held, so `child` must not allocate or lock.
///
/// Source: clone(2).
pub(crate) fn process(
    options: CloneOptions<'_>,
    child: impl FnOnce() -> i32,
) -> Result<(Pid, OwnedFd), Errno> {
    let mut pidfd: libc::c_int = -1;
    // SAFETY: all-zero is a valid clone_args: no flags, no pointers.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = libc::CLONE_PIDFD as u64;
    args.pidfd = &raw mut pidfd as u64;
    args.exit_signal = libc::SIGCHLD as u64;
    if options.new_pid_namespace {
        args.flags |= libc::CLONE_NEWPID as u64;
    }
    if options.new_user_namespace {
        args.flags |= libc::CLONE_NEWUSER as u64;
    }
    if let Some(cgroup) = options.cgroup {
        // A literal, because libc declares this constant with too narrow a type.
        const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
        args.flags |= CLONE_INTO_CGROUP;
        args.cgroup = cgroup.as_raw_fd() as u64;
    }
    // SAFETY: `args` and `pidfd` outlive the call. Without CLONE_VM the child has its own copy of
    // this memory and of the stack it returns to, exactly as after fork.
    let pid = result(unsafe {
        libc::syscall(
            libc::SYS_clone3,
            &raw const args,
            size_of::<libc::clone_args>(),
        )
    })?;
    if pid == 0 {
        let status = child();
        // SAFETY: _exit has no preconditions; nothing of the parent's is torn down twice.
        unsafe { libc::_exit(status) }
    }
    // SAFETY: the kernel has written a new descriptor, which has no other owner.
    let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd) };
    let pid = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .ok_or(Errno::SRCH)?;
    Ok((pid, pidfd))
}
