//! The call that sets a quota, which no library wraps.
#![allow(unsafe_code, reason = "quotactl_fd(2)")]

use std::os::fd::{AsFd, AsRawFd};

/// Sets a user's disk quota on the file system of `file`, with one inode per 4 KiB. 0 removes the
/// limit. Needs CAP_SYS_ADMIN, and a file system with quotas.
pub(crate) fn set_quota(file: impl AsFd, user: u32, kib: u64) -> std::io::Result<()> {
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
