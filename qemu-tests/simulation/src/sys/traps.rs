//! Emulates the system calls that concern durability, free space, random bytes and the log.
//!
//! rustix calls the kernel directly, so a seccomp filter turns these calls into SIGSYS. The signal
//! is synchronous: the handler runs like a function call at the place of the system call, and may
//! therefore allocate.

use crate::disk::{BLOCK_BYTES, DISK_BYTES, Disk};
use crate::world::world;
use libc::{c_int, c_void};
use rustix::io::Errno;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};
use std::os::fd::BorrowedFd;

/// Installs the handler, and the filter for this thread.
pub(super) fn install() {
    // SAFETY: all zeros are a valid `sigaction`.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = on_trap as *const () as usize;
    action.sa_flags = libc::SA_SIGINFO | libc::SA_NODEFER;
    // SAFETY: the handler has the signature that SA_SIGINFO requires.
    let result = unsafe { libc::sigaction(libc::SIGSYS, &raw const action, std::ptr::null_mut()) };
    assert_eq!(result, 0, "sigaction");

    let is_stderr = SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, 2);
    let is_stderr = SeccompRule::new(vec![is_stderr.expect("a condition")]).expect("a rule");
    let rules = [
        (libc::SYS_fsync, Vec::new()),
        (libc::SYS_fdatasync, Vec::new()),
        (libc::SYS_pwrite64, Vec::new()),
        (libc::SYS_fstatfs, Vec::new()),
        (libc::SYS_getrandom, Vec::new()),
        (libc::SYS_write, vec![is_stderr]),
    ];
    let architecture = std::env::consts::ARCH
        .try_into()
        .expect("a supported architecture");
    let filter = SeccompFilter::new(
        rules.into(),
        SeccompAction::Allow,
        SeccompAction::Trap,
        architecture,
    );
    let program: BpfProgram = filter.expect("a filter").try_into().expect("a program");
    seccompiler::apply_filter(&program).expect("installing the seccomp filter");
}

extern "C" fn on_trap(_signal: c_int, _info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes the interrupted thread's context, for the handler's exclusive use.
    let machine = unsafe { &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext };
    #[cfg(target_arch = "x86_64")]
    let (registers, number, arguments, result) = {
        let arguments = [libc::REG_RDI, libc::REG_RSI, libc::REG_RDX, libc::REG_R10];
        (&mut machine.gregs, libc::REG_RAX, arguments, libc::REG_RAX)
    };
    #[cfg(target_arch = "aarch64")]
    let (registers, number, arguments, result) = (&mut machine.regs, 8, [0, 1, 2, 3], 0);
    let read = |register: c_int| registers[register as usize] as usize;
    // SAFETY: these are the registers of a system call that the thread has just made.
    let outcome = unsafe { emulate(read(number) as i64, arguments.map(read)) };
    let value = outcome.map_or_else(|errno| -(errno.raw_os_error() as isize), usize::cast_signed);
    registers[result as usize] = value as _;
}

/// # Safety
/// The arguments must be valid for this system call.
unsafe fn emulate(number: i64, [first, second, third, fourth]: [usize; 4]) -> Result<usize, Errno> {
    // SAFETY: used only for calls whose first argument is a descriptor, which the caller keeps open.
    let file = || unsafe { BorrowedFd::borrow_raw(first as c_int) };
    // SAFETY: used only for write(2) and pwrite(2), whose next arguments are a buffer and its length.
    let bytes = || unsafe { std::slice::from_raw_parts(second as *const u8, third) };
    match number {
        libc::SYS_fsync | libc::SYS_fdatasync => Disk::current().sync(file()).map(|()| 0),
        libc::SYS_pwrite64 => Disk::current().write(file(), bytes(), fourth as u64),
        libc::SYS_write => {
            world().log(&String::from_utf8_lossy(bytes()));
            Ok(third)
        }
        libc::SYS_fstatfs => {
            // SAFETY: the second argument of fstatfs(2) points to room for the result.
            unsafe { (second as *mut libc::statfs).write(file_system()) };
            Ok(0)
        }
        libc::SYS_getrandom if second > 0 => {
            // SAFETY: the arguments of getrandom(2) are a buffer and its length.
            super::fill_random(unsafe { std::slice::from_raw_parts_mut(first as *mut u8, second) });
            Ok(second)
        }
        _ => Ok(0),
    }
}

fn file_system() -> libc::statfs {
    // SAFETY: all zeros are a valid `statfs`.
    let mut system: libc::statfs = unsafe { std::mem::zeroed() };
    let free_blocks = Disk::current().visible_free_bytes() / BLOCK_BYTES;
    (system.f_bsize, system.f_frsize) = (BLOCK_BYTES as i64, BLOCK_BYTES as i64);
    (system.f_bfree, system.f_bavail) = (free_blocks, free_blocks);
    system.f_blocks = DISK_BYTES / BLOCK_BYTES;
    (system.f_files, system.f_ffree) = (1 << 20, 1 << 19);
    system
}
