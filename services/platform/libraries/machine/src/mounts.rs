//! The mount points of an appliance's own partitions.

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// The mount point of the data partition.
pub const DATA: &str = "/data";
const DIRECTORY: &str = "/efi";
const BUSY_TIMEOUT: Duration = Duration::from_secs(3);
/// The flags of every mount.
pub const RESTRICTED: MountFlags = MountFlags::NOSUID
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC);

/// Mounts the EFI partition `device` (a name in /dev) only while `work` runs, so that no process
/// can access the system images while the node runs.
pub fn with_mounted<T>(
    device: &str,
    flags: MountFlags,
    work: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    with_file_system(&Path::new("/dev").join(device), c"vfat", flags, c"", work)
}

/// Mounts a file system of this `kind` while `work` runs.
pub(crate) fn with_file_system<T>(
    source: &Path,
    kind: &CStr,
    flags: MountFlags,
    options: &CStr,
    work: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    // `config` and `updater` share the mount point, and a killed one leaves its mount behind.
    let root = File::open("/")?;
    root.lock()?;
    let _ = unmount(DIRECTORY, UnmountFlags::DETACH);
    // A process that is being spawned has a copy of the last mount for a moment, and the kernel
    // refuses to mount a device both read-only and for writing.
    let deadline = Instant::now() + BUSY_TIMEOUT;
    while let Err(errno) = mount(source, DIRECTORY, kind, RESTRICTED | flags, options) {
        if errno != Errno::BUSY || Instant::now() >= deadline {
            return Err(errno.into());
        }
        runtime::wait([], Instant::now() + BUSY_TIMEOUT / 100)?;
    }
    let result = work(Path::new(DIRECTORY));
    let unmounted = unmount(DIRECTORY, UnmountFlags::empty());
    let result = result?;
    unmounted?;
    Ok(result)
}
