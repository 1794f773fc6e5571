//! mount_setattr: the flags of a mount that is not attached yet.

use super::result;
use rustix::io::Errno;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Forbids set-user-ID and device files on `tree`, and sets the flags `extra_flags`. `noexec` is
/// cleared unless `extra_flags` contains it, because an appliance mounts its whole disk with
/// `noexec`.
///
/// Source: mount_setattr(2).
pub(crate) fn restrict(tree: BorrowedFd<'_>, extra_flags: u64) -> Result<(), Errno> {
    let set = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | extra_flags;
    let attributes = libc::mount_attr {
        attr_set: set,
        attr_clr: libc::MOUNT_ATTR_NOEXEC & !extra_flags,
        propagation: 0,
        userns_fd: 0,
    };
    // SAFETY: the attributes outlive the call, and their size is passed with them.
    let returned = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    result(returned).map(|_| ())
}
