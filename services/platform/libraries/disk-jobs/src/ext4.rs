//! The ext4 file system of the data partition: written from a template at the first boot, and grown
//! to the partition at every boot.
//!
//! The machine has no mkfs and no fsck. After a power cut, the journal restores the file system.
//! When the kernel finds damage, it makes the file system read-only (`errors=remount-ro`) instead
//! of panicking: a reboot would not repair the disk, and a node that still accepts ssh connections
//! can report the damage.

use crate::sys;
use protocol::text::os_error;
use rustix::fs::{CWD, FallocateFlags, Mode, OFlags, fallocate, openat};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount, mount_remount};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The output of `ext4/make-template.py`: a count, and numbered chunks of [`PIECE_BYTES`].
const TEMPLATE: &[u8] = include_bytes!("../ext4/data.template");
/// The number of bytes that the template covers.
pub(crate) const TEMPLATE_BYTES: u64 = 128 << 20;
const PIECE_BYTES: usize = 64;
const BLOCK_BYTES: u64 = 4_096;
/// The offset of the superblock. The bytes before it are unused.
const SUPERBLOCK: usize = 1_024;
const MAGIC: (usize, [u8; 2]) = (SUPERBLOCK + 0x38, [0x53, 0xEF]);
const LABEL: (usize, &[u8]) = (SUPERBLOCK + 0x78, b"trousseau-data\0\0");
/// Marks a partition while the template is being written. After a power cut, the next boot
/// recognises the mark and starts again.
const FORMATTING_MARKER: &[u8] = b"trousseau: this file system is being made";

const FLAGS: MountFlags = MountFlags::NOSUID
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC)
    .union(MountFlags::NOATIME);

/// Why a file system is not available.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Mounting this device.
    #[error("cannot mount {}: {}", .0, os_error(.1))]
    Mount(String, Errno),
    /// Growing it.
    #[error("cannot grow the data file system: {}", os_error(.0))]
    Grow(Errno),
}

/// The content of a partition.
#[derive(Debug, PartialEq, Eq)]
pub enum Content {
    /// Unused, or with an unfinished file system.
    Blank,
    /// A Trousseau file system.
    Trousseau,
    /// A LUKS2 volume from Trousseau or from another system.
    Encrypted,
    /// Anything else.
    Foreign,
}

/// Classifies the first bytes of a partition (at least [`crate::layout::BLANK_BYTES`] of them).
pub fn content(first: &[u8]) -> Content {
    let has_bytes = |(at, bytes): (usize, &[u8])| first.get(at..at + bytes.len()) == Some(bytes);
    if has_bytes((MAGIC.0, &MAGIC.1)) && has_bytes(LABEL) {
        Content::Trousseau
    } else if has_bytes((0, FORMATTING_MARKER)) || first.iter().all(|byte| *byte == 0) {
        Content::Blank
    } else if crate::crypt::is_luks(first) {
        Content::Encrypted
    } else {
        Content::Foreign
    }
}

/// Writes the empty file system. The superblock comes last, so that the next boot repeats an
/// interrupted write.
pub fn format(partition: &File) -> Result<(), std::io::Error> {
    mark_unfinished(partition)?;
    // Stale data in the journal area could look like journal entries.
    zero(partition, BLOCK_BYTES, TEMPLATE_BYTES)?;
    let mut first = vec![0; BLOCK_BYTES as usize];
    for (offset, piece) in pieces() {
        match first.get_mut(offset as usize..offset as usize + PIECE_BYTES) {
            Some(target) => target.copy_from_slice(piece),
            None => partition.write_all_at(piece, offset)?,
        }
    }
    partition.sync_all()?;
    partition.write_all_at(&first, 0)?;
    partition.sync_all()
}

/// Makes the partition count as blank until its first block is written.
pub fn mark_unfinished(partition: &File) -> Result<(), std::io::Error> {
    partition.write_all_at(FORMATTING_MARKER, 0)?;
    partition.sync_all()
}

fn pieces() -> impl Iterator<Item = (u64, &'static [u8])> {
    let entries = TEMPLATE.get(4..).unwrap_or_default();
    let (entries, _) = entries.as_chunks::<{ 4 + PIECE_BYTES }>();
    entries.iter().map(|[a, b, c, d, piece @ ..]| {
        let number = u32::from_le_bytes([*a, *b, *c, *d]);
        (u64::from(number) * PIECE_BYTES as u64, piece.as_slice())
    })
}

/// Writes zeros; offloaded to the disk if it supports that.
pub fn zero(partition: &File, from: u64, to: u64) -> Result<(), std::io::Error> {
    if fallocate(partition, FallocateFlags::ZERO_RANGE, from, to - from).is_ok() {
        return Ok(());
    }
    let zeros = vec![0; 1 << 20];
    let mut at = from;
    while at < to {
        let length = (to - at).min(zeros.len() as u64) as usize;
        partition.write_all_at(zeros.get(..length).unwrap_or_default(), at)?;
        at += length as u64;
    }
    Ok(())
}

/// Mounts the file system of `device` at `target`, without set-user-ID, devices or execution, and
/// grows it to `bytes`.
pub fn mount_and_grow(device: &Path, target: &Path, bytes: u64) -> Result<(), Error> {
    let mount_error = |errno| Error::Mount(device.display().to_string(), errno);
    mount(device, target, "ext4", FLAGS, c"errors=remount-ro,usrquota").map_err(mount_error)?;
    let root = openat(CWD, target, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
        .map_err(mount_error)?;
    match sys::resize_ext4(&root, bytes / BLOCK_BYTES) {
        Ok(()) => Ok(()),
        // Not fatal: the file system is usable at its old size, and a damaged one is read-only.
        // EPERM: it has recorded an error, and cannot grow until e2fsck has run.
        Err(errno @ (Errno::ROFS | Errno::NOSPC | Errno::PERM)) => {
            eprintln!("trousseau: {}", Error::Grow(errno));
            Ok(())
        }
        Err(errno) => Err(Error::Grow(errno)),
    }
}

/// Stops the kernel from zeroing the unused inode tables in the background. They are 0.4 % of the
/// disk, which would keep a large hard disk busy for hours, and the checksummed group descriptors
/// already mark them as unused. This must follow [`mount_and_grow`]: with this option, growing
/// would zero them at once.
pub(crate) fn skip_inode_table_zeroing(target: &Path) -> Result<(), Error> {
    mount_remount(target, FLAGS, c"noinit_itable")
        .map_err(|errno| Error::Mount(target.display().to_string(), errno))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::layout::BLANK_BYTES;
    use std::os::unix::fs::FileExt;
    use std::process::Command;

    fn first_bytes(file: &File) -> Vec<u8> {
        let mut first = vec![0; BLANK_BYTES];
        file.read_exact_at(&mut first, 0).unwrap();
        first
    }

    #[test]
    fn a_new_file_system_is_recognised_and_has_no_errors() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(TEMPLATE_BYTES).unwrap();
        // Formatting must not leave stale data in the file system.
        for at in (0..TEMPLATE_BYTES).step_by(512 * 1024) {
            file.as_file().write_all_at(&[0xA5; 4_096], at).unwrap();
        }
        file.as_file().write_all_at(FORMATTING_MARKER, 0).unwrap();
        assert_eq!(content(&first_bytes(file.as_file())), Content::Blank);
        format(file.as_file()).unwrap();
        assert_eq!(content(&first_bytes(file.as_file())), Content::Trousseau);
        // Only where e2fsck is installed.
        if let Ok(checked) = Command::new("/sbin/e2fsck")
            .arg("-fn")
            .arg(file.path())
            .output()
        {
            assert!(
                checked.status.success(),
                "{}",
                String::from_utf8_lossy(&checked.stdout)
            );
        }
    }

    #[test]
    fn only_a_partition_with_zeros_is_blank() {
        let mut first = vec![0; BLANK_BYTES];
        assert_eq!(content(&first), Content::Blank);
        if let Some(byte) = first.last_mut() {
            *byte = 1;
        }
        assert_eq!(content(&first), Content::Foreign);
        assert_eq!(content(&[]), Content::Blank);
    }
}
