//! mount_setattr: the flags of a mount that is not attached yet.

use super::result;
use rustix::io::Errno;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Forbids set-user-ID and device files on `tree`, and sets the flags `more`. Only these control
/// execution, because an appliance mounts its whole disk without it.
///
/// Source: mount_setattr(2).
pub(crate) fn restrict(tree: BorrowedFd<'_>, more: u64) -> Result<(), Errno> {
    let set = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | more;
    let attributes = libc::mount_attr {
        attr_set: set,
        attr_clr: libc::MOUNT_ATTR_NOEXEC & !more,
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
