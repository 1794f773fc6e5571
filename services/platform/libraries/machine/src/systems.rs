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
//! Specification", boot counting). When the node is ready, init removes the counter. If the node
//! never becomes ready, the other system boots after the last attempt.

use crate::boot::RESTRICTED;
use crate::secure_boot::{self, Database};
use crate::signature::check_signer;
use crate::system_file::{self, SYSTEM_BYTES_MAX, describe_file, program_of};
use crate::tag;
use protocol::systems::{PIECE_BYTES_MAX, Piece, SignedSystem, SigningKey};
use protocol::text::os_error;
use rustix::fs::{Advice, fadvise};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use semver::Version;
use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The settings of systemd-boot: no menu, no other systems.
pub const LOADER_CONF: &str = "timeout 0\neditor no\nauto-entries no\nauto-firmware no\n";
/// The file name of systemd-boot in the root file system and in the initramfs.
pub const LOADER: &str = "loader.efi";

/// The error for a disk that does not store what it is given.
pub(crate) const READ_BACK_DIFFERS: &str =
    "the data read back differs from the data written: replace the disk";

/// The number of boot attempts after which a new system counts as failed.
const BOOT_ATTEMPTS: u32 = 2;
/// The amount that is written or read between two reports of progress.
const CHUNK_BYTES: usize = 1 << 20;
const DIRECTORY: &str = "/efi";
const BOOT: &str = "EFI/BOOT/BOOTX64.EFI";
const ENTRIES: &str = "loader/entries";

/// The content of a boot entry. systemd-boot boots the highest version.
pub fn entry(slot: char, version: u32) -> String {
    format!("title Trousseau\nsort-key trousseau\nversion {version}\nefi /{slot}.efi\n")
}

/// The location of a system in an EFI partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    /// `a` or `b`.
    Slot(char),
    /// The boot loader's path, where release 0.1 stored the system.
    Loader,
}

impl Location {
    pub(crate) const ALL: [Self; 3] = [Self::Slot('a'), Self::Slot('b'), Self::Loader];

    pub(crate) fn file(self, root: &Path) -> PathBuf {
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Upgrade {
    /// It has not been booted yet.
    Pending,
    /// It is running, but the node has not become ready yet.
    Unconfirmed,
    /// It did not become ready, and the previous system is running again.
    Failed,
}

/// The systems of this machine.
#[derive(Debug)]
pub struct Systems {
    /// The device of the EFI partition.
    device: String,
    /// The running system, or `None` if it is not on this partition.
    running: Option<Location>,
    /// The state of the new system, or `None` if there is none or it has been confirmed.
    pub upgrade: Option<Upgrade>,
    /// Whether the firmware enforces Secure Boot.
    pub has_secure_boot: bool,
    /// The running system, if it is signed.
    signed_running: Option<SignedSystem>,
    /// The slot with the highest version and its system, if that is signed.
    signed_newest: Option<(char, SignedSystem)>,
    /// Why the partition could not be read at boot. The running system's key is then unknown.
    read_error: Option<String>,
}

impl Systems {
    /// Reads the boot entries on `device` to determine whether an upgrade is in progress.
    pub(crate) fn find(device: String, running: Option<Location>) -> Self {
        let read = |root: &Path| {
            let upgrade = match running {
                Some(Location::Slot(slot)) => state(root, slot),
                _ => None,
            };
            let signed = running.map(|running| describe_file(&running.file(root)));
            Ok((upgrade, signed.transpose()?.flatten(), signed_newest(root)))
        };
        let found = with_mounted(&device, MountFlags::RDONLY, read);
        let read_error = found.as_ref().err().map(ToString::to_string);
        let (upgrade, signed_running, signed_newest) = found.unwrap_or_default();
        Self {
            device,
            running,
            upgrade,
            has_secure_boot: secure_boot::is_enabled(),
            signed_running,
            signed_newest,
            read_error,
        }
    }

    /// The keys whose systems this machine installs: the `configured` ones, and the key that has
    /// signed the running system.
    pub fn trusted_keys(
        &self,
        configured: impl IntoIterator<Item = SigningKey>,
    ) -> Vec<SigningKey> {
        let mut keys = Vec::from_iter(configured);
        let own = self.signed_running.as_ref().map(|system| system.signer);
        keys.extend(own.filter(|own| !keys.contains(own)));
        keys
    }

    /// The system that was installed and has not been started, if it is signed.
    pub fn pending(&self) -> Option<&SignedSystem> {
        let (_, system) = self.signed_newest.as_ref()?;
        (self.upgrade == Some(Upgrade::Pending)).then_some(system)
    }

    /// Whether the next boot starts `system`.
    pub fn boots_next(&self, system: &SignedSystem) -> bool {
        match self.upgrade {
            Some(Upgrade::Pending) => self.pending() == Some(system),
            _ => self.signed_running.as_ref() == Some(system),
        }
    }

    /// Reads a piece of the [pending](Self::pending) system; empty if `offset` is too large.
    ///
    /// # Errors
    /// The pending system does not have this digest, or cannot be read.
    pub fn read_piece(&self, digest: &[u8; 32], offset: u64) -> io::Result<Piece> {
        let system = self.pending().filter(|system| system.digest == *digest);
        let (Some(system), Some((slot, _))) = (system.cloned(), &self.signed_newest) else {
            return Err(io::Error::other("another system was installed meanwhile"));
        };
        let length = system
            .bytes
            .saturating_sub(offset)
            .min(PIECE_BYTES_MAX as u64);
        let mut bytes = vec![0; length as usize];
        with_mounted(&self.device, MountFlags::RDONLY, |root| {
            File::open(Location::Slot(*slot).file(root))?.read_exact_at(&mut bytes, offset)
        })?;
        Ok(Piece {
            system,
            offset,
            bytes,
        })
    }

    /// Removes the [pending](Self::pending) system if it has this digest, and returns whether it
    /// has.
    ///
    /// # Errors
    /// The EFI partition cannot be written.
    pub fn withdraw(&mut self, digest: &[u8; 32]) -> io::Result<bool> {
        let Some(slot) = self.slot_of_pending(digest) else {
            return Ok(false);
        };
        with_mounted(&self.device, MountFlags::empty(), |root| {
            clear_slot(root, slot)
        })?;
        (self.upgrade, self.signed_newest) = (None, None);
        Ok(true)
    }

    fn slot_of_pending(&self, digest: &[u8; 32]) -> Option<char> {
        self.pending().filter(|system| system.digest == *digest)?;
        self.signed_newest.as_ref().map(|(slot, _)| *slot)
    }

    /// Records that the node is ready, which confirms a new system. Returns whether the running
    /// system was unconfirmed.
    ///
    /// # Errors
    /// The EFI partition cannot be written.
    pub fn confirm(&mut self) -> io::Result<bool> {
        let Some(Location::Slot(slot)) = self.running else {
            return Ok(false);
        };
        let was_unconfirmed = self.upgrade == Some(Upgrade::Unconfirmed);
        if was_unconfirmed {
            with_mounted(&self.device, MountFlags::empty(), |root| {
                confirm(root, slot)
            })?;
            self.upgrade = None;
        }
        // At every boot, because a power cut or an error may have prevented the last attempt.
        self.update_loader().map_err(|error| {
            io::Error::other(format!(
                "it stays installed, but systemd-boot was not updated: {}",
                os_error(&error)
            ))
        })?;
        Ok(was_unconfirmed)
    }

    /// Installs the running system's systemd-boot if that is signed for Secure Boot, so that an
    /// upgrade can prepare a disk for Secure Boot, or for a new certificate.
    fn update_loader(&self) -> io::Result<()> {
        let loader = fs::read(Path::new("/").join(LOADER))?;
        if !secure_boot::is_signed(&loader) || self.check_secure_boot(&loader).is_err() {
            return Ok(());
        }
        let read = |root: &Path| fs::read(Location::Loader.file(root));
        if with_mounted(&self.device, MountFlags::RDONLY, read).is_ok_and(|old| old == loader) {
            return Ok(());
        }
        with_mounted(&self.device, MountFlags::empty(), |root| {
            replace(&Location::Loader.file(root), &loader)
        })
    }

    fn check_secure_boot(&self, file: &[u8]) -> Result<(), String> {
        if !self.has_secure_boot {
            return Ok(());
        }
        Database::read()?.check(file).map_err(|why| format!(
            "Secure Boot is on, and the firmware would not start it, because {why}: create it with `--secure-boot-key` and an enrolled `--secure-boot-cert`"
        ))
    }

    /// Verifies the file `new`, and installs it for the next boot. If there are
    /// [`trusted`](Self::trusted_keys) keys, one of them must have signed it. A slow disk can take
    /// minutes, so `on_progress` is called after each chunk.
    ///
    /// # Errors
    /// An error message for the operator. The last confirmed system is unchanged.
    pub fn install(
        &mut self,
        new: &[u8],
        trusted: &[SigningKey],
        on_progress: &mut dyn FnMut(),
    ) -> Result<(), String> {
        if let Some(error) = &self.read_error {
            return Err(format!(
                "the running system could not be read at boot, so its signing key is unknown ({error}): run `reboot`, and try again"
            ));
        }
        system_file::verify(new, trusted)?;
        self.check_secure_boot(new)?;
        let running = self.running.ok_or(
            "this appliance did not boot from its disk: replace the file on the boot medium, or boot from the disk",
        )?;
        let loader = fs::read(Path::new("/").join(LOADER))
            .map_err(|error| format!("cannot read /{LOADER}: {}", os_error(&error)))?;
        if running == Location::Loader {
            let checked = self.check_secure_boot(&loader);
            checked.map_err(|why| format!("systemd-boot of the running system: {why}"))?;
        }
        let installed = with_mounted(&self.device, MountFlags::empty(), |root| {
            // The installation starts by removing the entry of any unconfirmed system, so that
            // entry is gone even if a later step fails.
            self.upgrade = None;
            install(root, running, new, &loader, on_progress).map(|()| signed_newest(root))
        });
        self.signed_newest = installed
            .map_err(|error| format!("cannot write to the EFI partition: {}", os_error(&error)))?;
        self.upgrade = Some(Upgrade::Pending);
        Ok(())
    }
}

/// Checks a system that another node offers. Unlike an operator, a node can install neither an
/// unsigned system nor an earlier version, whose vulnerabilities may be known.
///
/// # Errors
/// An error message for the operator.
pub fn check_offer(system: &SignedSystem, trusted: &[SigningKey]) -> Result<(), String> {
    const RUNNING: &str = env!("CARGO_PKG_VERSION");
    check_signer(Some(&system.signer), trusted)?;
    if system.bytes > SYSTEM_BYTES_MAX {
        return Err(format!("it is larger than {} MiB", SYSTEM_BYTES_MAX >> 20));
    }
    if !is_at_least(&system.version, RUNNING) {
        return Err(format!(
            "its version is earlier than {RUNNING}: to go back, run `install` on each appliance"
        ));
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

/// Mounts the EFI partition `device` (a name in /dev) only while `work` runs, so that no process
/// can access the system images while the node runs.
pub(crate) fn with_mounted<T>(
    device: &str,
    flags: MountFlags,
    work: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    with_file_system(&Path::new("/dev").join(device), c"vfat", flags, work)
}

/// Mounts a file system of this `kind` while `work` runs.
pub(crate) fn with_file_system<T>(
    source: &Path,
    kind: &CStr,
    flags: MountFlags,
    work: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    mount(source, DIRECTORY, kind, RESTRICTED | flags, c"")?;
    let result = work(Path::new(DIRECTORY));
    let unmounted = unmount(DIRECTORY, UnmountFlags::empty());
    let result = result?;
    unmounted?;
    Ok(result)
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
pub(crate) fn newest_confirmed(root: &Path) -> Option<Location> {
    let mut entries = entries(root).into_iter();
    let confirmed = entries.find(|entry| entry.attempts_left.is_none());
    confirmed.map(|entry| Location::Slot(entry.slot))
}

fn signed_newest(root: &Path) -> Option<(char, SignedSystem)> {
    let slot = entries(root).first()?.slot;
    Some((slot, describe_file(&Location::Slot(slot).file(root)).ok()??))
}

/// Whether the boot loader would start a newer system than the `confirmed` one.
pub(crate) fn is_upgrade_waiting(root: &Path, confirmed: Location) -> bool {
    matches!(confirmed, Location::Slot(slot) if state(root, slot) == Some(Upgrade::Pending))
}

/// The state of the newest system, if it has not been confirmed yet.
fn state(root: &Path, running: char) -> Option<Upgrade> {
    let newest = entries(root).into_iter().next()?;
    Some(match newest.attempts_left? {
        _ if newest.slot == running => Upgrade::Unconfirmed,
        0 => Upgrade::Failed,
        _ => Upgrade::Pending,
    })
}

fn confirm(root: &Path, running: char) -> io::Result<()> {
    let is_counted = |entry: &Entry| entry.slot == running && entry.attempts_left.is_some();
    let confirmed = root.join(ENTRIES).join(format!("{running}.conf"));
    let entry = entries(root).into_iter().find(is_counted);
    entry.map_or(Ok(()), |entry| fs::rename(entry.file, confirmed))
}

fn install(
    root: &Path,
    running: Location,
    system: &[u8],
    loader: &[u8],
    on_progress: &mut dyn FnMut(),
) -> io::Result<()> {
    fs::create_dir_all(root.join(ENTRIES))?;
    let running = match running {
        Location::Slot(slot) => slot,
        Location::Loader => {
            install_loader(root, loader, on_progress)?;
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
    write_slot(root, slot, system, on_progress)?;
    replace(
        &root
            .join(ENTRIES)
            .join(format!("{slot}+{BOOT_ATTEMPTS}.conf")),
        entry(slot, version.saturating_add(1)).as_bytes(),
    )
}

/// Moves a system from systemd-boot's path to slot `a`, unless an earlier call has done so.
fn install_loader(root: &Path, loader: &[u8], on_progress: &mut dyn FnMut()) -> io::Result<()> {
    let boot = Location::Loader.file(root);
    if program_of(&boot).is_none() {
        return Ok(());
    }
    clear_slot(root, 'b')?;
    write_slot(root, 'a', &fs::read(&boot)?, on_progress)?;
    replace(&root.join(ENTRIES).join("a.conf"), entry('a', 1).as_bytes())?;
    replace(&root.join("loader/loader.conf"), LOADER_CONF.as_bytes())?;
    replace(&boot, loader)?;
    tag::remove(&boot)
}

/// Removes a system. Its entry is deleted first, so that no entry refers to an incomplete system.
fn clear_slot(root: &Path, slot: char) -> io::Result<()> {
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
fn write_slot(
    root: &Path,
    slot: char,
    system: &[u8],
    on_progress: &mut dyn FnMut(),
) -> io::Result<()> {
    clear_slot(root, slot)?;
    let file = Location::Slot(slot).file(root);
    replace_in_chunks(&file, system, on_progress)?;
    // The kernel cannot unpack a tag after the initramfs of release 0.2, which has no end marker.
    match system_file::has_digest(system) {
        true => tag::renew(&file),
        false => Ok(()),
    }
}

/// Replaces a file atomically, so that a power cut leaves the old or the new one. The data is read
/// back from the disk and verified before the rename.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_in_chunks(path, bytes, &mut || {})
}

fn replace_in_chunks(path: &Path, bytes: &[u8], on_progress: &mut dyn FnMut()) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    write_in_chunks(&unfinished, bytes, on_progress)?;
    fs::rename(unfinished, path)
}

/// Writes a file to the disk, and reads it back from there.
pub(crate) fn write_verified(path: &Path, bytes: &[u8]) -> io::Result<File> {
    write_in_chunks(path, bytes, &mut || {})
}

fn write_in_chunks(path: &Path, bytes: &[u8], on_progress: &mut dyn FnMut()) -> io::Result<File> {
    let mut file = File::create(path)?;
    for chunk in bytes.chunks(CHUNK_BYTES) {
        file.write_all(chunk)?;
        file.sync_all()?;
        on_progress();
    }
    file.sync_all()?; // an empty file has no chunk
    fadvise(&file, 0, None, Advice::DontNeed)?;
    let mut written = File::open(path)?;
    for chunk in bytes.chunks(CHUNK_BYTES) {
        let mut read_back = vec![0; chunk.len()];
        written.read_exact(&mut read_back)?;
        if read_back != chunk {
            return Err(io::Error::other(READ_BACK_DIFFERS));
        }
        on_progress();
    }
    Ok(file)
}

#[cfg(test)]
mod tests;
