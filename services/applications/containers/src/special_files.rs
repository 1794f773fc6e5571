//! Applies an image's set-user-ID bits, file capabilities and FIFOs to a container's writable layer.
//!
//! The unpacked image has none of them, only a list. So no copy of it on a host, in the store or
//! in a backup holds a privileged program, and each copy starts the same container.

use rustix::fs::{
    CWD, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, XattrFlags, fchmod, fchown, fsetxattr,
    mknodat, openat2,
};
use rustix::io::{Errno, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

/// The maximum length of [`SpecialFiles`]. overlayfs copies each of these files at each start.
pub const SPECIAL_FILES_MAX: usize = 256;
/// `VFS_CAP_REVISION_2`. The kernel converts it into a value for this user namespace only.
const REVISION_2: u32 = 0x0200_0000;

/// The special files of an image, by absolute path without symbolic links.
pub type SpecialFiles = BTreeMap<String, SpecialFile>;

/// The attributes of a file that its unpacked image lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpecialFile {
    /// A program that gains privileges.
    Program {
        /// Its permissions, with the set-user-ID and set-group-ID bits.
        mode: u32,
        /// Its file capabilities.
        capabilities: FileCapabilities,
    },
    /// A named pipe.
    Fifo {
        /// Its permissions.
        mode: u32,
        /// Its user and group.
        owner: (u16, u16),
    },
}

/// The capabilities 0 to 31 of a file. No container has a higher one.
///
/// Source: capabilities(7); `vfs_cap_data` in linux/capability.h.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCapabilities {
    is_effective: bool,
    permitted: u32,
    inheritable: u32,
}

impl FileCapabilities {
    /// Parses the extended attribute `security.capability`.
    pub fn parse(value: &[u8]) -> Option<Self> {
        match value.as_chunks().0 {
            [[flags, _, _, 1..=3], permitted, inheritable, ..] => Some(Self {
                is_effective: flags & 1 == 1,
                permitted: u32::from_le_bytes(*permitted),
                inheritable: u32::from_le_bytes(*inheritable),
            }),
            _ => None,
        }
    }

    /// The attribute with only the capabilities of `bounding_set`, if there are any. The kernel
    /// refuses to execute a program that has others.
    fn attribute(self, bounding_set: u64) -> Option<Vec<u8>> {
        let [permitted, inheritable] =
            [self.permitted, self.inheritable].map(|set| set & bounding_set as u32);
        let header = REVISION_2 | u32::from(self.is_effective);
        let words = [header, permitted, inheritable, 0, 0];
        (permitted | inheritable != 0).then(|| words.map(u32::to_le_bytes).concat())
    }
}

/// Applies `files` to the root of this process. A failure is only logged, because most containers
/// use none of these files.
pub(crate) fn apply(files: &SpecialFiles, bounding_set: u64) {
    let warn = |text: String| drop(writeln!(io::stderr(), "{text}"));
    if files.len() >= SPECIAL_FILES_MAX {
        warn(format!(
            "only {SPECIAL_FILES_MAX} set-user-ID programs and FIFOs of an image are restored"
        ));
    }
    for (path, file) in files {
        match restore(path.as_ref(), *file, bounding_set) {
            // A mount hides the file.
            Ok(()) | Err(Errno::XDEV) => {}
            Err(error) => warn(format!("cannot restore the attributes of {path}: {error}")),
        }
    }
}

fn restore(path: &Path, file: SpecialFile, bounding_set: u64) -> Result<()> {
    match file {
        SpecialFile::Program { mode, capabilities } => {
            let (program, mode) = (open(path)?, Mode::from_raw_mode(mode));
            if mode.intersects(Mode::SUID | Mode::SGID) {
                fchmod(&program, mode)?;
            }
            capabilities
                .attribute(bounding_set)
                .map_or(Ok(()), |value| {
                    fsetxattr(&program, "security.capability", &value, XattrFlags::empty())
                })
        }
        SpecialFile::Fifo { mode, owner } => {
            let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
            mknodat(open(parent)?, name, FileType::Fifo, Mode::empty(), 0)?;
            let (user, group) = (Uid::from_raw(owner.0.into()), Gid::from_raw(owner.1.into()));
            let fifo = open(path)?;
            fchown(&fifo, Some(user), Some(group))?;
            fchmod(&fifo, Mode::from_raw_mode(mode))
        }
    }
}

/// The image chooses the paths, so they must not lead into a volume or into `/proc`.
fn open(path: &Path) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let resolve = ResolveFlags::NO_XDEV | ResolveFlags::NO_SYMLINKS;
    openat2(CWD, path, flags, Mode::empty(), resolve)
}
