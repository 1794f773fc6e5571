//! The systems on the EFI partition: the running one, and its predecessor or successor.
//!
//! | file | content |
//! |---|---|
//! | `EFI/BOOT/BOOTX64.EFI` | systemd-boot, which chooses the system |
//! | `loader/loader.conf` | its settings |
//! | `loader/entries/a.conf`, `b.conf` | an entry for each system |
//! | `a.efi`, `b.efi` | the systems |
//! | `a.efi.extra.d`, `b.efi.extra.d` | their [tags](crate::tag) |
//!
//! An installation keeps the last system that became ready, and replaces the other one. The new
//! entry has the highest version and a counter (`b+2.conf`), so systemd-boot starts it next, and
//! decrements the counter in the file name before each boot (UAPI Group, "Boot Loader
//! Specification", boot counting). When the node is ready, `updater` removes the counter. If the
//! node never becomes ready, the other system boots after the last attempt.

use crate::signature::check_signer;
use crate::system_file::{self, SYSTEM_BYTES_MAX, describe_file, program_of};
use crate::{Refusal, tag};
use protocol::systems::{SignedSystem, SigningKey};
use rustix::fs::{Advice, fadvise};
use semver::Version;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

/// The settings of systemd-boot: no menu, no other systems.
pub const LOADER_CONF: &str = "timeout 0\neditor no\nauto-entries no\nauto-firmware no\n";
/// The file name of systemd-boot in the root file system and in the initramfs.
pub const LOADER: &str = "loader.efi";

/// The error for a disk that does not store what it is given.
pub const READ_BACK_DIFFERS: &str =
    "the data read back differs from the data written: replace the disk";

/// The number of boot attempts after which a new system counts as failed.
const BOOT_ATTEMPTS: u32 = 2;
/// The amount that is read back at a time.
const CHUNK_BYTES: usize = 1 << 20;
const BOOT: &str = "EFI/BOOT/BOOTX64.EFI";
const ENTRIES: &str = "loader/entries";

/// The content of a boot entry. systemd-boot boots the highest version.
pub fn entry(slot: char, version: u32) -> String {
    format!("title Trousseau\nsort-key trousseau\nversion {version}\nefi /{slot}.efi\n")
}

/// The location of a system in an EFI partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    /// `a` or `b`.
    Slot(char),
    /// The boot loader's path, where release 0.1 stored the system.
    Loader,
}

impl Location {
    /// Every place in which a system can be.
    pub const ALL: [Self; 3] = [Self::Slot('a'), Self::Slot('b'), Self::Loader];

    /// Its path in the partition that is mounted at `root`.
    pub fn file(self, root: &Path) -> PathBuf {
        match self {
            Self::Slot(slot) => root.join(format!("{slot}.efi")),
            Self::Loader => root.join(BOOT),
        }
    }
}

/// A parsed systemd-boot entry.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    slot: char,
    version: u32,
    /// The remaining boot attempts; `None` once the system has been confirmed.
    attempts_left: Option<u32>,
    file: PathBuf,
}

impl Entry {
    /// Parses a file named like `a.conf`, `a+2.conf` or `a+1-1.conf`.
    fn read(file: &Path) -> Option<Self> {
        let name = file.file_name()?.to_str()?.strip_suffix(".conf")?;
        let (slot, counter) = match name.split_once('+') {
            Some((slot, counter)) => (slot, Some(counter)),
            None => (name, None),
        };
        let attempts_left = counter.map(|counter| counter.split('-').next()?.parse().ok());
        let attempts_left = match attempts_left {
            Some(attempts_left) => Some(attempts_left?),
            None => None,
        };
        let mut letters = slot.chars();
        let slot = letters.next().filter(|slot| "ab".contains(*slot))?;
        let text = fs::read_to_string(file).ok()?;
        let version = text.lines().find_map(|line| line.strip_prefix("version "));
        letters.next().is_none().then_some(Self {
            slot,
            version: version?.trim().parse().ok()?,
            attempts_left,
            file: file.to_owned(),
        })
    }
}

/// The state of a new system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upgrade {
    /// It has not been booted yet.
    Pending,
    /// It is running, but the node has not become ready yet.
    Unconfirmed,
    /// It did not become ready, and the previous system is running again.
    Failed,
}

/// Checks a system that another node offers. Unlike an operator, a node can install neither an
/// unsigned system nor an earlier version, whose vulnerabilities may be known.
pub fn check_offer(system: &SignedSystem, trusted: &[SigningKey]) -> Result<(), Refusal> {
    const RUNNING: &str = env!("CARGO_PKG_VERSION");
    check_signer(Some(&system.signer), trusted)?;
    if system.bytes > SYSTEM_BYTES_MAX {
        return Err(Refusal::TooLarge);
    }
    if !is_at_least(&system.version, RUNNING) {
        return Err(Refusal::EarlierVersion);
    }
    Ok(())
}

/// Compares two semantic versions; false if one is invalid.
fn is_at_least(version: &str, minimum: &str) -> bool {
    match (Version::parse(version), Version::parse(minimum)) {
        (Ok(version), Ok(minimum)) => version.cmp_precedence(&minimum).is_ge(),
        _ => false,
    }
}

fn entries(root: &Path) -> Vec<Entry> {
    let files = fs::read_dir(root.join(ENTRIES))
        .into_iter()
        .flatten()
        .flatten();
    let mut entries: Vec<Entry> = files.filter_map(|file| Entry::read(&file.path())).collect();
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.version));
    entries
}

/// The last system that became ready.
pub fn newest_confirmed(root: &Path) -> Option<Location> {
    let mut entries = entries(root).into_iter();
    let confirmed = entries.find(|entry| entry.attempts_left.is_none());
    confirmed.map(|entry| Location::Slot(entry.slot))
}

/// The slot with the highest version and its system, if that is signed.
pub fn signed_newest(root: &Path) -> Option<(char, SignedSystem)> {
    let slot = entries(root).first()?.slot;
    Some((slot, describe_file(&Location::Slot(slot).file(root)).ok()??))
}

/// Whether the boot loader would start a newer system than the `confirmed` one.
pub fn is_upgrade_waiting(root: &Path, confirmed: Location) -> bool {
    matches!(confirmed, Location::Slot(slot) if state(root, slot) == Some(Upgrade::Pending))
}

/// Whether the newest system has not been confirmed.
pub fn has_new_system(root: &Path) -> bool {
    entries(root)
        .first()
        .is_some_and(|newest| newest.attempts_left.is_some())
}

/// The state of the newest system, if it has not been confirmed yet.
pub fn state(root: &Path, running: char) -> Option<Upgrade> {
    let newest = entries(root).into_iter().next()?;
    Some(match newest.attempts_left? {
        _ if newest.slot == running => Upgrade::Unconfirmed,
        0 => Upgrade::Failed,
        _ => Upgrade::Pending,
    })
}

/// Removes the counter of boot attempts from the entry of the `running` slot.
pub fn confirm(root: &Path, running: char) -> io::Result<()> {
    let is_counted = |entry: &Entry| entry.slot == running && entry.attempts_left.is_some();
    let confirmed = root.join(ENTRIES).join(format!("{running}.conf"));
    let entry = entries(root).into_iter().find(is_counted);
    entry.map_or(Ok(()), |entry| fs::rename(entry.file, confirmed))
}

/// Writes a verified `system`, and makes it the next to boot. `loader` is systemd-boot.
pub fn install(root: &Path, running: Location, system: &[u8], loader: &[u8]) -> io::Result<()> {
    fs::create_dir_all(root.join(ENTRIES))?;
    let running = match running {
        Location::Slot(slot) => slot,
        Location::Loader => {
            install_loader(root, loader)?;
            'a'
        }
    };
    let entries = entries(root);
    let is_confirmed = |slot| {
        let mut entries = entries.iter();
        entries.any(|entry| entry.slot == slot && entry.attempts_left.is_none())
    };
    let other = if running == 'a' { 'b' } else { 'a' };
    let slot = match !is_confirmed(running) && is_confirmed(other) {
        true => running,
        false => other,
    };
    let version = entries.first().map_or(0, |newest| newest.version);
    write_slot(root, slot, system)?;
    replace(
        &root
            .join(ENTRIES)
            .join(format!("{slot}+{BOOT_ATTEMPTS}.conf")),
        entry(slot, version.saturating_add(1)).as_bytes(),
    )
}

/// Moves a system from systemd-boot's path to slot `a`, unless an earlier call has done so.
fn install_loader(root: &Path, loader: &[u8]) -> io::Result<()> {
    let boot = Location::Loader.file(root);
    if program_of(&boot).is_none() {
        return Ok(());
    }
    clear_slot(root, 'b')?;
    write_slot(root, 'a', &fs::read(&boot)?)?;
    replace(&root.join(ENTRIES).join("a.conf"), entry('a', 1).as_bytes())?;
    replace(&root.join("loader/loader.conf"), LOADER_CONF.as_bytes())?;
    replace(&boot, loader)?;
    tag::remove(&boot)
}

/// Removes a system. Its entry is deleted first, so that no entry refers to an incomplete system.
pub fn clear_slot(root: &Path, slot: char) -> io::Result<()> {
    for old in entries(root).iter().filter(|entry| entry.slot == slot) {
        fs::remove_file(&old.file)?;
    }
    let file = Location::Slot(slot).file(root);
    tag::remove(&file)?;
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Replaces the system in a slot, and leaves the slot without a boot entry.
fn write_slot(root: &Path, slot: char, system: &[u8]) -> io::Result<()> {
    clear_slot(root, slot)?;
    let file = Location::Slot(slot).file(root);
    replace(&file, system)?;
    // The kernel cannot unpack a tag after the initramfs of release 0.2, which has no end marker.
    match system_file::has_digest(system) {
        true => tag::renew(&file),
        false => Ok(()),
    }
}

/// Replaces a file atomically, so that a power cut leaves the old or the new one. The data is read
/// back from the disk and verified before the rename.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    write_verified(&unfinished, bytes)?;
    fs::rename(unfinished, path)
}

/// Writes a file to the disk, and reads it back from there.
pub fn write_verified(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    let mut written = File::open(path)?;
    for chunk in bytes.chunks(CHUNK_BYTES) {
        let mut read_back = vec![0; chunk.len()];
        written.read_exact(&mut read_back)?;
        if read_back != chunk {
            return Err(io::Error::other(READ_BACK_DIFFERS));
        }
    }
    Ok(file)
}

#[cfg(test)]
mod tests;
