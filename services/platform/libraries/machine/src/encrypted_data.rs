//! An encrypted data partition: creates it, finds its key, and mounts it.
//!
//! While it is locked, the node runs on a tmpfs with copies of a few files, which are stored in the
//! clear in a token of the LUKS2 header. Nothing from that tmpfs reaches the unlocked node.

use crate::error::Error;
use crate::layout::DATA_NAME;
use crate::mounts::{DATA, RESTRICTED};
use crate::node_toml::{NodeToml, Place};
use disk_jobs::Runner;
use disk_jobs::crypt::token::{CLEAR_FILES, FILE_BYTES_MAX, Helper, NONCE, Token};
use disk_jobs::crypt::{self, KEY_BYTES, RecoveryKey, Volume, VolumeKey};
use disk_jobs::ext4;
use disk_jobs::tpm::{self, SealedKey, Tpm};
use protocol::encryption::{Challenge, Share};
use rustix::mount::{UnmountFlags, mount, unmount};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// `portmap` can write anything to its file, and must not be able to fill the header.
const NONCE_BYTES_MAX: usize = 16 << 10;
/// A file can change again within this time, and keep its modification time.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_secs(1);
/// The context of BLAKE3's key derivation. It must never change.
const PAD_CONTEXT: &str = "trousseau 2026 volume key pad";

/// A data partition with a LUKS2 header.
#[derive(Serialize, Deserialize)]
pub struct EncryptedData {
    device: PathBuf,
    /// The device of the EFI partition.
    efi: String,

    volume: Volume,
    /// The token's content; `None` after a failed write.
    stored: Option<Token>,
    /// The members that can unlock the partition.
    pub helpers: Vec<Helper>,
    /// The TPM that can seal the key.
    pub tpm: Tpm,
    sealed_key: Option<SealedKey>,
    /// Whether `sealed_key` was unsealed or sealed in this boot.
    is_seal_current: bool,
    /// Why the TPM has refused to unlock the partition.
    pub tpm_refusal: Option<tpm::Error>,
    key: Option<VolumeKey>,
    mounted: Option<Place>,
    /// Set if this boot has created the partition.
    pub new_recovery_key: Option<RecoveryKey>,
    /// Why the EFI partition may still contain secrets.
    pub efi_error: Option<String>,
    /// A recovery key that becomes valid when the operator sends it back.
    proposed_key: Option<RecoveryKey>,
}

/// The modification times of the files that the header has copies of, including the roster.
#[derive(Debug, PartialEq)]
pub struct FileTimes(Vec<Option<SystemTime>>);

impl FileTimes {
    /// `None` if equal times would not prove that the files are unchanged.
    pub fn read(directory: &Path) -> Option<Self> {
        let time = |name: &&str| match directory.join(name).metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(None),
            found => {
                let time = found.ok()?.modified().ok()?;
                (time.elapsed().ok()? > TIMESTAMP_RESOLUTION).then_some(Some(time))
            }
        };
        let times: Option<Vec<_>> = CLEAR_FILES.iter().map(time).collect();
        times.map(Self)
    }
}

impl EncryptedData {
    /// Encrypts a blank partition, and mounts its new file system, which contains `node_toml`. The
    /// header comes last: until then, the partition counts as blank.
    pub fn create(
        jobs: &Runner,
        device: &Path,
        efi: &str,
        node_toml: &str,
        recovery_key: &RecoveryKey,
    ) -> Result<Self, Error> {
        ext4::mark_unfinished(&open_for_writing(device)?).map_err(cannot_create)?;
        let key = VolumeKey::generate();
        let volume = Volume::new(device);
        let mut data = Self::new(device, efi, volume, Token::default());
        let decrypted = data.map(&key)?;
        ext4::format(&open_for_writing(&decrypted)?).map_err(cannot_create)?;
        data.mount_decrypted(&decrypted)?;
        NodeToml::write_encrypted(node_toml).map_err(cannot_create)?;
        let created = (data.volume).create(jobs, DATA_NAME, &key, recovery_key.passphrase());
        jobs.block_on(created).map_err(cannot_create)?;
        (data.key, data.new_recovery_key) = (Some(key), Some(recovery_key.clone()));
        Ok(data)
    }

    /// Reads the header of an existing partition, which is locked.
    pub fn open(jobs: &Runner, device: &Path, efi: &str) -> Result<Self, Error> {
        let mut volume = Volume::new(device);
        let (label, token) = jobs
            .block_on(volume.read(jobs))
            .map_err(disk_error(device))?;
        if label != DATA_NAME {
            return Err(Error::Foreign(device.display().to_string()));
        }
        Ok(Self::new(device, efi, volume, token))
    }

    fn new(device: &Path, efi: &str, volume: Volume, token: Token) -> Self {
        Self {
            device: device.into(),
            efi: efi.into(),

            volume,
            helpers: token.helpers.clone(),
            tpm: Tpm::default(),
            sealed_key: token.tpm.clone(),
            is_seal_current: false,
            tpm_refusal: None,
            stored: Some(token),
            key: None,
            mounted: None,
            new_recovery_key: None,
            efi_error: None,
            proposed_key: None,
        }
    }

    /// Whether the data is not mounted yet.
    pub fn is_locked(&self) -> bool {
        self.mounted != Some(Place::Encrypted)
    }

    /// Mounts the data directory: the real one if the key is known, or else the tmpfs. Returns the
    /// configuration for it. No node may be running.
    pub fn mount(&mut self) -> Result<NodeToml, Error> {
        let mount_error = |errno| Error::Mount(DATA.into(), errno);
        let place = match self.key {
            Some(_) => Place::Encrypted,
            None => Place::Locked,
        };
        if self.mounted != Some(place) {
            if self.mounted.take().is_some() {
                unmount(DATA, UnmountFlags::DETACH).map_err(mount_error)?;
            }
            if let Some(key) = &self.key {
                let decrypted = self.map(key)?;
                self.mount_decrypted(&decrypted)?;
            } else {
                mount(c"tmpfs", DATA, c"tmpfs", RESTRICTED, c"mode=0755,size=64m")
                    .map_err(mount_error)?;
                self.mounted = Some(place);
                self.restore_files().map_err(disk_error(Path::new(DATA)))?;
            }
        }
        let device = self.efi.clone();
        Ok(NodeToml { device, place })
    }

    fn map(&self, key: &VolumeKey) -> Result<PathBuf, Error> {
        crypt::open(DATA_NAME, &self.device, key).map_err(disk_error(&self.device))
    }

    fn mount_decrypted(&mut self, device: &Path) -> Result<(), Error> {
        let bytes = File::open(device).and_then(|mut file| file.seek(SeekFrom::End(0)));
        ext4::mount_and_grow(device, Path::new(DATA), bytes.map_err(disk_error(device))?)?;
        self.mounted = Some(Place::Encrypted);
        Ok(())
    }

    fn restore_files(&self) -> io::Result<()> {
        for name in CLEAR_FILES {
            let bytes = self.stored.as_ref().and_then(|token| token.files.get(name));
            let path = Path::new(DATA).join(name);
            if let (Some(bytes), Some(parent)) = (bytes, path.parent()) {
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(parent)?;
                let file = File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(&path);
                file?.write_all(bytes)?;
            }
        }
        Ok(())
    }

    /// Whether a helper's share gives the key. If so, [`EncryptedData::mount`] uses it.
    pub fn try_share(&mut self, jobs: &Runner, share: &Share) -> io::Result<bool> {
        let unwrap = |helper: &Helper| {
            let wrapped = VolumeKey::from(<[u8; KEY_BYTES]>::try_from(&*helper.wrapped_key).ok()?);
            Some(VolumeKey::from(wrapped.xor(&pad(share))))
        };
        let keys = self.helpers.iter().filter_map(unwrap).collect();
        let key = jobs.block_on(self.volume.find_key(jobs, keys))?;
        Ok(self.accept(key))
    }

    /// The same for a recovery key.
    pub fn try_recovery_key(
        &mut self,
        jobs: &Runner,
        recovery_key: &RecoveryKey,
    ) -> io::Result<bool> {
        let key = self.volume.unlock(jobs, recovery_key.passphrase());
        let key = jobs.block_on(key)?;
        Ok(self.accept(key))
    }

    /// The same for the TPM, if the header has a sealed key. This works only before
    /// [`Tpm::finish_boot`].
    pub fn try_tpm(&mut self, jobs: &Runner) -> bool {
        let Some(sealed) = &self.sealed_key else {
            return false;
        };
        let key = sealed.unseal(jobs).and_then(|key| {
            let found = jobs.block_on(self.volume.find_key(jobs, vec![key]))?;
            found.ok_or(tpm::Error::Invalid)
        });
        match key {
            Ok(key) => (self.key, self.is_seal_current) = (Some(key), true),
            Err(refusal) => self.tpm_refusal = Some(refusal),
        }
        self.is_seal_current
    }

    /// Whether the TPM releases the key in a boot like this one.
    pub fn is_sealed(&self) -> bool {
        self.is_seal_current
    }

    /// Seals the key to the TPM, for the next [`EncryptedData::save`]. After an error, an earlier
    /// sealed key stays, because its TPM may work again.
    pub fn seal_key(&mut self, jobs: &Runner) -> Result<(), tpm::Error> {
        let key = self.key.as_ref().ok_or(tpm::Error::Invalid)?;
        self.sealed_key = Some(self.tpm.seal(jobs, key)?);
        self.is_seal_current = true;
        Ok(())
    }

    /// Makes the next [`EncryptedData::save`] overwrite the sealed key.
    pub fn remove_sealed_key(&mut self) {
        (self.sealed_key, self.is_seal_current) = (None, false);
    }

    fn accept(&mut self, key: Option<VolumeKey>) -> bool {
        key.map(|key| self.key = Some(key)).is_some()
    }

    /// Generates a recovery key. The disk does not change yet, because the key may never reach the
    /// operator.
    pub fn propose_recovery_key(&mut self) -> &RecoveryKey {
        self.proposed_key.insert(RecoveryKey::generate())
    }

    /// Whether `new` is the key that was proposed last. If so, it replaces the old one.
    pub fn confirm_recovery_key(&mut self, jobs: &Runner, new: &RecoveryKey) -> io::Result<bool> {
        let key = self.key.as_ref().ok_or(io::ErrorKind::PermissionDenied)?;
        if self.proposed_key.as_ref().map(RecoveryKey::passphrase) != Some(new.passphrase()) {
            return Ok(false);
        }
        let replaced = self.volume.replace_passphrase(jobs, key, new.passphrase());
        jobs.block_on(replaced)?;
        self.new_recovery_key = None;
        Ok(true)
    }

    /// Wraps the key for a member; `None` while the key is not known.
    pub fn wrap_key(&self, name: &str, challenge: Challenge, share: &Share) -> Option<Helper> {
        Some(Helper {
            name: name.into(),
            challenge,
            wrapped_key: self.key.as_ref()?.xor(&pad(share)).to_vec(),
        })
    }

    /// Writes the helpers, the sealed key and the files for the next locked boot to the header, if
    /// they have changed. This overwrites the wrapped keys of former helpers.
    pub fn save(&mut self, jobs: &Runner) -> io::Result<()> {
        let mut token = Token {
            helpers: self.helpers.clone(),
            files: BTreeMap::new(),
            tpm: self.sealed_key.clone(),
        };
        for name in CLEAR_FILES {
            if let Some(bytes) = read_clear_file(Path::new(DATA), name)? {
                token.files.insert(name.into(), bytes);
            }
        }
        if self.stored.as_ref() != Some(&token) {
            self.stored = None;
            jobs.block_on(self.volume.store(jobs, token.clone()))?;
            self.stored = Some(token);
        }
        Ok(())
    }
}

impl std::fmt::Debug for EncryptedData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("EncryptedData").field(&self.device).finish()
    }
}

/// `None` if the file is missing, or is an oversized nonce.
fn read_clear_file(directory: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    let file = match File::open(directory.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let (mut bytes, limit) = (Vec::new(), FILE_BYTES_MAX as usize);
    file.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if name == NONCE && bytes.len() > NONCE_BYTES_MAX {
        Ok(None)
    } else if bytes.len() > limit {
        Err(io::ErrorKind::FileTooLarge.into())
    } else {
        Ok(Some(bytes))
    }
}

/// A one-time pad: each share wraps one key, and the header's digest authenticates the result.
fn pad(share: &Share) -> [u8; KEY_BYTES] {
    let mut pad = [0; KEY_BYTES];
    let mut hasher = blake3::Hasher::new_derive_key(PAD_CONTEXT);
    hasher.update(&share.0).finalize_xof().fill(&mut pad);
    pad
}

fn open_for_writing(device: &Path) -> Result<File, Error> {
    let file = File::options().read(true).write(true).open(device);
    file.map_err(disk_error(device))
}

fn disk_error(device: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Disk(device.display().to_string(), error)
}

fn cannot_create(error: io::Error) -> Error {
    Error::Disk("cannot create the encrypted file system".into(), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_show_each_change_of_the_roster() {
        let directory = tempfile::tempdir().unwrap();
        let without = FileTimes::read(directory.path()).unwrap();
        let roster = File::create(directory.path().join("roster")).unwrap();
        let times_at = |time| {
            roster.set_modified(time).unwrap();
            FileTimes::read(directory.path())
        };
        let (now, hour) = (SystemTime::now(), Duration::from_secs(3_600));
        assert_ne!(times_at(now - hour).unwrap(), without);
        assert_eq!(times_at(now - hour), times_at(now - hour));
        assert_ne!(times_at(now - hour), times_at(now - 2 * hour));
        assert_eq!(times_at(now + hour), None);
    }

    #[test]
    fn oversized_nonce_is_left_out_of_the_header() {
        let directory = tempfile::tempdir().unwrap();
        for (bytes, expected) in [(100, Some(100)), (200 << 10, None)] {
            std::fs::write(directory.path().join(NONCE), vec![1_u8; bytes]).unwrap();
            let content = read_clear_file(directory.path(), NONCE).unwrap();
            assert_eq!(content.as_ref().map(Vec::len), expected);
        }
    }
}
