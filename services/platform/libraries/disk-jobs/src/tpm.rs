//! Seals a volume key to the machine's TPM 2.0, for the Secure Boot state in PCR 7.
//!
//! The firmware measures into that register whether Secure Boot is on, its keys, and the
//! certificates that have verified this boot. So the value survives an upgrade that is signed with
//! the same certificate. Every boot extends the register before it starts a service, and nothing
//! can unseal the key from then on.

mod commands;
pub mod job;
#[cfg(test)]
mod tests;

use crate::crypt::{KEY_BYTES, VolumeKey};
use crate::{Cause, Runner};
use commands::{Connection, Digest};
use job::{Answer, Task};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

/// Any value invalidates the policy.
const END_OF_BOOT: Digest = *b"trousseau: the boot has finished";

/// Why the TPM does not seal or unseal a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// There is no device.
    #[error("this machine has no TPM 2.0, or it is disabled in the firmware's setup")]
    Missing,
    /// The register has no SHA-256 value, or still has its initial one.
    #[error("the firmware does not measure the boot; enable the TPM's SHA-256 bank in its setup")]
    NotMeasured,
    /// The register differs from the policy.
    #[error("the Secure Boot settings, their keys or the system's certificate have changed")]
    Changed,
    /// The TPM cannot decrypt the sealed key.
    #[error("the key was sealed by another TPM, or this one was cleared")]
    OtherTpm,
    /// Its storage hierarchy has a password, or is disabled.
    #[error("another system has taken ownership of the TPM; clear it in the firmware's setup")]
    Owned,
    /// The register may still have the value that releases a sealed key.
    #[error("cannot extend PCR 7: {0}")]
    NotExtended(Cause),
    /// Any other response code.
    #[error("the TPM reports the error {0:#x}")]
    Code(u32),
    /// A response or a sealed key is malformed.
    #[error("the TPM's response or the sealed key is invalid")]
    Invalid,
    /// Reading or writing the device.
    #[error("cannot reach the TPM: {0}")]
    Device(Cause),
}

/// Why a node cannot have `disk.tpm`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the message describes each variant")]
pub enum Unusable {
    #[error(
        "the TPM unlocks only a node without other members, because it would still do so after `node revoke`"
    )]
    NotAlone,
    #[error("cannot use the TPM: {0}")]
    Device(#[from] Error),
}

/// Secure Boot is on, and the register was not extended.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}. The boot stops, because the TPM could still release a disk's key. If this happens again, disable the TPM in the firmware's setup"
)]
pub struct UnsafeBoot(Error);

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Missing,
            _ => Self::Device(error.into()),
        }
    }
}

/// A volume key that only one TPM can decrypt: its `TPM2B_PRIVATE` and `TPM2B_PUBLIC`, in hex.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SealedKey {
    private: String,
    public: String,
}

/// The TPM after the boot, when it can still seal a key for the next one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Tpm {
    /// The register's value before it was extended.
    measurement: Result<Digest, Error>,
}

impl Default for Tpm {
    fn default() -> Self {
        let measurement = Err(Error::Missing);
        Self { measurement }
    }
}

impl Tpm {
    /// Extends the register. Each boot must call this once, also without an encrypted disk: a thief
    /// could boot the signed system with a disk and a configuration of their own.
    ///
    /// # Errors
    /// Secure Boot is on, and the TPM may still release a key. The boot must not continue.
    pub fn finish_boot(
        jobs: &Runner,
        has_secure_boot: impl FnOnce() -> bool,
    ) -> Result<Self, UnsafeBoot> {
        let measurement = match job::call(jobs, &Task::FinishBoot) {
            Ok(Answer::Measurement(measurement)) => measurement,
            Err(Error::Missing) => Err(Error::Missing),
            other => Err(Error::NotExtended(unexpected(other).into())),
        };
        Self::after_boot(measurement, has_secure_boot)
    }

    /// Without Secure Boot any system can unseal the key, so stopping this one protects nothing.
    fn after_boot(
        measurement: Result<Digest, Error>,
        has_secure_boot: impl FnOnce() -> bool,
    ) -> Result<Self, UnsafeBoot> {
        match measurement {
            Err(error @ Error::NotExtended(_)) if has_secure_boot() => Err(UnsafeBoot(error)),
            measurement => Ok(Self { measurement }),
        }
    }

    /// Checks that the TPM may unlock the disk of a node.
    pub fn check(&self, is_alone: bool) -> Result<(), Unusable> {
        if !is_alone {
            return Err(Unusable::NotAlone);
        }
        Ok(self.measurement.clone().map(drop)?)
    }

    /// Seals `key` for each boot that is measured like this one. A chip can take a few seconds.
    pub fn seal(&self, jobs: &Runner, key: &VolumeKey) -> Result<SealedKey, Error> {
        let measurement = self.measurement.clone()?;
        match job::call(jobs, &Task::Seal(measurement, key.clone())) {
            Ok(Answer::Sealed(sealed)) => Ok(sealed),
            other => Err(unexpected(other)),
        }
    }
}

impl SealedKey {
    /// Works only before [`Tpm::finish_boot`].
    pub fn unseal(&self, jobs: &Runner) -> Result<VolumeKey, Error> {
        match job::call(jobs, &Task::Unseal(self.clone())) {
            Ok(Answer::Key(key)) => Ok(key),
            other => Err(unexpected(other)),
        }
    }
}

fn unexpected(result: Result<Answer, Error>) -> Error {
    result.err().unwrap_or(Error::Invalid)
}

fn finish_boot(tpm: &mut Connection<impl Read + Write>) -> Result<Digest, Error> {
    let measurement = tpm.read_pcr();
    // Keys are sealed to the SHA-256 bank only, so a TPM without that bank releases none.
    if let Err(error) = tpm.extend_pcr(&END_OF_BOOT)
        && measurement != Ok(None)
    {
        return Err(Error::NotExtended(error.into()));
    }
    let measurement = measurement?.filter(|value| *value != Digest::default());
    measurement.ok_or(Error::NotMeasured)
}

fn seal(
    tpm: &mut Connection<impl Read + Write>,
    measurement: &Digest,
    key: &VolumeKey,
) -> Result<SealedKey, Error> {
    let (private, public) = tpm.with_handles(|tpm| {
        let parent = tpm.create_primary()?;
        tpm.create(parent, measurement, key.as_bytes())
    })?;
    Ok(SealedKey {
        private: hex::encode(private),
        public: hex::encode(public),
    })
}

fn unseal(tpm: &mut Connection<impl Read + Write>, key: &SealedKey) -> Result<VolumeKey, Error> {
    let decode = |text: &str| hex::decode(text).map_err(|_| Error::Invalid);
    let (private, public) = (decode(&key.private)?, decode(&key.public)?);
    let secret = tpm.with_handles(|tpm| {
        let parent = tpm.create_primary()?;
        let object = tpm.load(parent, &private, &public)?;
        let session = tpm.start_pcr_session()?;
        tpm.unseal(object, session)
    })?;
    let bytes = <[u8; KEY_BYTES]>::try_from(secret.as_slice());
    bytes.map(VolumeKey::from).map_err(|_| Error::Invalid)
}
