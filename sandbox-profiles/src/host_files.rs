//! The kernel's files that an application's init passes on to its containers. These steps run in
//! a child, so they allocate nothing.
//!
//! The mount points are in the sandbox's `/run`, because its root file system is read-only.

use crate::server::new_mount;
use crate::sys;
use libc::{MOUNT_ATTR_NOEXEC, MOUNT_ATTR_RDONLY};
use rustix::fs::{CWD, FileType, Mode, mkdirat, mknodat};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use std::ffi::CStr;
use std::os::fd::{AsFd, OwnedFd};

/// The devices of a container beside [`crate::SERVER_DEVICES`], each with its path in the sandbox.
pub const CONTAINER_DEVICES: [(&CStr, &CStr); 2] =
    [(c"/dev/full", c"/run/full"), (c"/dev/tty", c"/run/tty")];

/// The kernel lets a user namespace mount sysfs only while a whole one is visible.
const SYSFS: &CStr = c"/run/sys";

/// Detached mounts. Each is optional, because a host that is itself a container may deny it.
#[derive(Default)]
pub(crate) struct HostFiles {
    devices: [Option<OwnedFd>; 2],
    sysfs: Option<OwnedFd>,
}

impl HostFiles {
    /// Must run before the root changes.
    pub(crate) fn open() -> Self {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let sysfs = new_mount(c"sysfs", c"source", c"sysfs").and_then(|sysfs| {
            sys::mount::restrict(sysfs.as_fd(), MOUNT_ATTR_NOEXEC | MOUNT_ATTR_RDONLY)?;
            Ok(sysfs)
        });
        Self {
            devices: CONTAINER_DEVICES.map(|(path, _)| open_tree(CWD, path, flags).ok()),
            sysfs: sysfs.ok(),
        }
    }

    /// Must run after `/run` is mounted.
    pub(crate) fn attach(self) -> Result<(), Errno> {
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        for (device, (_, mount_point)) in self.devices.into_iter().zip(CONTAINER_DEVICES) {
            let Some(device) = device else { continue };
            mknodat(CWD, mount_point, FileType::RegularFile, Mode::empty(), 0)?;
            move_mount(device, c"", CWD, mount_point, flags)?;
        }
        if let Some(sysfs) = self.sysfs {
            mkdirat(CWD, SYSFS, Mode::empty())?;
            move_mount(sysfs, c"", CWD, SYSFS, flags)?;
        }
        Ok(())
    }
}
