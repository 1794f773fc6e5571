//! The state of the systems on the EFI partition ([`system_files::slots`]), and its mounts.

use crate::boot::RESTRICTED;
use crate::secure_boot;
use protocol::systems::{PIECE_BYTES_MAX, Piece, SignedSystem, SigningKey};
use protocol::text::os_error;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use system_files::secure_boot::{Database, is_signed};
use system_files::slots::{
    LOADER, Location, Upgrade, clear_slot, confirm, install, replace, signed_newest, state,
};
use system_files::system_file::{self, describe_file};

const DIRECTORY: &str = "/efi";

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
        if !is_signed(&loader) || self.check_secure_boot(&loader).is_err() {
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
        let variables = secure_boot::databases().map_err(|error| {
            format!("cannot read the keys of Secure Boot: {}", os_error(&error))
        })?;
        Database::of_variables(&variables).check(file).map_err(|why| format!(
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

#[cfg(test)]
mod tests;
