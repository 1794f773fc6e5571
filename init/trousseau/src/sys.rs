//! Wrappers for fork(2), clone(2) and mmap(2), which are unsafe in Rust.
#![allow(unsafe_code, reason = "fork(2), clone(2) and mmap(2)")]

use nix::errno::Errno;
use nix::libc;
use nix::sched::CloneFlags;
use nix::unistd::{ForkResult, Pid, fork};
use rustix::mm::{MapFlags, ProtFlags, mmap};
use std::os::fd::BorrowedFd;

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

/// Maps this program's code and constants from `sealed`, the sealed copy of its own file, from
/// which the services run. Otherwise memory would hold these pages twice. Best effort.
pub(crate) fn share_code_with(sealed: BorrowedFd<'_>) {
    // SAFETY: getauxval(3) has no preconditions.
    let [first, count] = [libc::AT_PHDR, libc::AT_PHNUM].map(|key| unsafe { libc::getauxval(key) });
    let pointer = first as *const libc::Elf64_Phdr;
    // SAFETY: these are the address and the number of the program's headers, which stay mapped.
    let headers = unsafe { std::slice::from_raw_parts(pointer, count as usize) };
    // Only this header tells where the program was loaded.
    let Some(own) = headers.iter().find(|one| one.p_type == libc::PT_PHDR) else {
        return;
    };
    let base = first - own.p_vaddr;
    for segment in headers {
        if segment.p_type != libc::PT_LOAD || segment.p_flags & libc::PF_W != 0 {
            continue;
        }
        let mut protection = ProtFlags::READ;
        protection.set(ProtFlags::EXEC, segment.p_flags & libc::PF_X != 0);
        let padding = segment.p_vaddr % rustix::param::page_size() as u64;
        let address = (base + segment.p_vaddr - padding) as *mut libc::c_void;
        let (length, offset) = (segment.p_filesz + padding, segment.p_offset - padding);
        let flags = MapFlags::PRIVATE | MapFlags::FIXED;
        // SAFETY: one call replaces read-only pages with pages that have the same bytes and the same
        // protection. If the kernel denies the call, the old ones stay.
        let _ = unsafe { mmap(address, length as usize, protection, flags, sealed, offset) };
    }
}
