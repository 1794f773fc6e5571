//! The state of the systems on the EFI partition ([`system_files::slots`]).

use crate::mounts::{with_file_system, with_mounted};
use crate::secure_boot;
use protocol::systems::{PIECE_BYTES_MAX, Piece, SignedSystem, SigningKey};
use rustix::mount::MountFlags;
use serde::{Deserialize, Serialize};
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use system_files::slots::{
    Location, Upgrade, clear_slot, confirm, has_new_system, signed_newest, state,
};
use system_files::system_file::describe_file;

/// The keys whose systems a machine installs: the `configured` ones, and its [`Systems::signer`].
pub fn trusted_keys(
    configured: impl IntoIterator<Item = SigningKey>,
    signer: Option<SigningKey>,
) -> Vec<SigningKey> {
    let mut keys = Vec::from_iter(configured);
    keys.extend(signer.filter(|own| !keys.contains(own)));
    keys
}

/// The systems of this machine.
#[derive(Debug, Serialize, Deserialize)]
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
    pub fn find(device: String, running: Option<Location>) -> Self {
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

    /// The key that has signed the running system.
    pub fn signer(&self) -> Option<SigningKey> {
        self.signed_running.as_ref().map(|system| system.signer)
    }

    /// The system that was installed and has not been started, if it is signed.
    pub fn pending(&self) -> Option<&SignedSystem> {
        let (_, system) = self.signed_newest.as_ref()?;
        (self.upgrade == Some(Upgrade::Pending)).then_some(system)
    }

    /// Reads the newest entry again, which an interrupted installation may have removed.
    pub fn check_pending(&mut self) {
        if self.upgrade == Some(Upgrade::Pending) {
            let _ = with_mounted(&self.device.clone(), MountFlags::RDONLY, |root| {
                self.read_newest(root);
                Ok(())
            });
        }
    }

    fn read_newest(&mut self, root: &Path) {
        self.upgrade = self.upgrade.filter(|_| has_new_system(root));
        self.signed_newest = signed_newest(root);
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
        Ok(was_unconfirmed)
    }

    /// Whether the machine boots with a systemd-boot other than `loader`.
    pub fn has_other_loader(&self, loader: &[u8]) -> bool {
        let read = |root: &Path| fs::read(Location::Loader.file(root));
        matches!(self.running, Some(Location::Slot(_)))
            && !with_mounted(&self.device, MountFlags::RDONLY, read).is_ok_and(|old| old == loader)
    }

    /// The place of the running system, which an installation must know.
    ///
    /// # Errors
    /// It is not on this partition, or could not be read.
    pub fn running(&self) -> io::Result<Location> {
        if let Some(error) = &self.read_error {
            return Err(io::Error::other(format!(
                "the running system could not be read at boot, so its signing key is unknown ({error}): run `node reboot`, and try again"
            )));
        }
        self.running.ok_or(io::Error::other(
            "this appliance did not boot from its disk: replace the file on the boot medium, or boot from the disk",
        ))
    }

    /// Mounts the partition while `work` runs, with `user` as the owner of all files. Afterwards it
    /// reads the newest entry again, because a failed installation may have removed it.
    ///
    /// # Errors
    /// The partition cannot be mounted for writing.
    pub fn lend<T>(&mut self, user: u32, work: impl FnOnce(&File) -> T) -> io::Result<T> {
        let (source, owner) = (
            Path::new("/dev").join(&self.device),
            format!("uid={user},gid={user}"),
        );
        with_file_system(
            &source,
            c"vfat",
            MountFlags::empty(),
            &CString::new(owner)?,
            |root| {
                let directory = File::open(root)?;
                let result = work(&directory);
                self.read_newest(root);
                // The unmount writes nothing while another namespace still has the file system.
                rustix::fs::syncfs(&directory)?;
                Ok(result)
            },
        )
    }
}

#[cfg(test)]
mod tests;
