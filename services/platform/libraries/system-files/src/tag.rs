//! System tags: an ID stored next to each system image, which tells which image booted.
//!
//! systemd's stub adds the files `SYSTEM.extra.d/*.cred` of the partition from which it was loaded
//! to the initramfs (systemd-stub(7)). The boot loader's EFI variables are not used: they
//! identify the partition by a GUID that all disks from one image share.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

/// The name of a tag's file.
pub const TAG_FILE: &str = "tag.cred";
/// The path of the running system's tag in the initramfs.
pub const IN_INITRAMFS: &str = "/.extra/credentials/tag.cred";

/// The prefix of the initial tag, which all disks written from one image share.
const SHARED: &str = "image";
/// The prefix of a tag that a machine has generated.
const UNIQUE: &str = "local";
/// A prefix, a space, 32 hexadecimal digits and a line feed.
const TAG_BYTES: usize = 39;

/// The content of a tag's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tag(String);

impl Tag {
    /// The tag in a disk image. The first boot replaces it.
    pub fn of_image(identity: u128) -> Self {
        Self(format!("{SHARED} {identity:032x}\n"))
    }

    /// The content of the file.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Reads a tag file; `None` if it is missing or incomplete.
    pub fn read(file: &Path) -> Option<Self> {
        let mut bytes = vec![0; TAG_BYTES];
        File::open(file).ok()?.read_exact(&mut bytes).ok()?;
        String::from_utf8(bytes).ok().map(Self)
    }

    /// Reads the tag of a system.
    pub fn of(system: &Path) -> Option<Self> {
        Self::read(&directory(system).join(TAG_FILE))
    }

    /// Whether the tag was generated on a machine. If so, only a clone of its disk has the same
    /// tag.
    pub fn is_unique(&self) -> bool {
        self.0.starts_with(UNIQUE)
    }
}

/// Gives a system a new, random tag. An existing tag is overwritten in place, within one sector, so
/// that a power cut leaves the old tag or the new one.
pub fn renew(system: &Path) -> io::Result<()> {
    let tag = format!("{UNIQUE} {:032x}\n", u128::from_le_bytes(runtime::random()));
    let directory = directory(system);
    fs::create_dir_all(&directory)?;
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(directory.join(TAG_FILE))?;
    file.write_all(tag.as_bytes())?;
    file.sync_all()
}

/// Removes the tag of a system, if it has one.
pub fn remove(system: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory(system)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn directory(system: &Path) -> PathBuf {
    system.with_added_extension("extra.d")
}
