//! Wrappers for fork(2) and clone(2), which are unsafe in Rust.
#![allow(unsafe_code, reason = "fork(2) and clone(2)")]

use nix::errno::Errno;
use nix::libc;
use nix::sched::CloneFlags;
use nix::unistd::{ForkResult, Pid, fork};

/// Forks the process. Returns `None` in the child.
pub(crate) fn fork_process() -> Result<Option<Pid>, Errno> {
    // SAFETY: the launcher has one thread and has never started another, so the child inherits no
    // lock of another thread, and can run any code.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok(Some(child)),
        ForkResult::Child => Ok(None),
    }
}

/// Forks the process into new namespaces; the process itself stays in its current ones. Returns
/// `None` in the child.
pub(crate) fn fork_into(namespaces: CloneFlags) -> Result<Option<Pid>, Errno> {
    let flags = i64::from(namespaces.bits() | libc::SIGCHLD);
    // SAFETY: as for fork(2). Without CLONE_VM, the child has its own copy of the memory, and
    // continues on the same stack.
    let pid = unsafe { libc::syscall(libc::SYS_clone, flags, 0_i64, 0_i64, 0_i64, 0_i64) };
    let pid = i32::try_from(Errno::result(pid)?).map_err(|_| Errno::EOVERFLOW)?;
    Ok((pid != 0).then(|| Pid::from_raw(pid)))
}
