//! The calls that no library wraps: partition tables, growing ext4, the device mapper.
#![allow(unsafe_code, reason = "ioctl(2)")]

pub(crate) mod drive_commands;

use rustix::io::Errno;
use rustix::ioctl::{NoArg, Setter, ioctl, opcode};
use std::os::fd::{AsFd, AsRawFd};

/// `BLKRRPART` of <linux/fs.h>: the kernel reads the partition table again. EBUSY while a partition
/// is in use.
pub fn reread_partitions(disk: impl AsFd) -> Result<(), Errno> {
    const BLKRRPART: rustix::ioctl::Opcode = opcode::none(0x12, 95);
    // SAFETY: this ioctl takes no argument, and `NoArg` passes none.
    let request = unsafe { NoArg::<BLKRRPART>::new() };
    // SAFETY: any descriptor is valid; one that is not a disk returns ENOTTY.
    unsafe { ioctl(disk, request) }
}

/// `EXT4_IOC_RESIZE_FS` of the kernel's fs/ext4/ext4.h: grows the mounted file system of `root` to
/// `blocks`; needs CAP_SYS_RESOURCE.
pub(crate) fn resize_ext4(root: impl AsFd, blocks: u64) -> Result<(), Errno> {
    const RESIZE: rustix::ioctl::Opcode = opcode::write::<u64>(b'f', 16);
    // SAFETY: this ioctl reads one u64 at the pointer, which `Setter` passes.
    let request = unsafe { Setter::<RESIZE, u64>::new(blocks) };
    // SAFETY: any descriptor is valid; another file system returns ENOTTY.
    unsafe { ioctl(root, request) }
}

/// The size of `struct dm_ioctl`.
pub(crate) const DM_HEADER_BYTES: usize = 312;
/// Room for that struct and one target.
pub(crate) const DM_BUFFER_BYTES: usize = 1_024;

/// An ioctl of <linux/dm-ioctl.h>. `buffer` starts with a `struct dm_ioctl`; needs CAP_SYS_ADMIN.
pub(crate) fn device_mapper<const COMMAND: u8>(
    control: impl AsFd,
    buffer: &mut [u8; DM_BUFFER_BYTES],
) -> Result<(), Errno> {
    const DATA_SIZE: std::ops::Range<usize> = 12..16;
    if buffer.get(DATA_SIZE) != Some(&(DM_BUFFER_BYTES as u32).to_ne_bytes()) {
        return Err(Errno::INVAL);
    }
    let request = opcode::read_write::<[u8; DM_HEADER_BYTES]>(0xFD, COMMAND);
    // SAFETY: these ioctls read and write at most `data_size` bytes at the pointer, which is the
    // size of `buffer`, as checked above.
    let result = unsafe {
        libc::ioctl(
            control.as_fd().as_raw_fd(),
            request as _,
            buffer.as_mut_ptr(),
        )
    };
    match result {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}
