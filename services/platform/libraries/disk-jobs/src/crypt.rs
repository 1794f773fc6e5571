//! Encrypted volumes: dm-crypt with AES-256-XTS, and a LUKS2 header that `cryptsetup` opens.
//!
//! [`Volume`] accesses the header through a job, and [`open`] maps the data with the key.
//!
//! A passphrase must be random, with at least 128 bits: key derivation is as cheap as LUKS2 allows.

mod header;
pub mod header_job;
mod keyslot;
mod mapping;
mod recovery_key;
pub mod token;
mod volume;

pub(crate) use header::{DATA_OFFSET, Header, is_luks};
pub use mapping::{close, open};
pub use recovery_key::RecoveryKey;
pub use volume::Volume;

use runtime::random;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The size of a [`VolumeKey`]: XTS takes two AES-256 keys.
pub const KEY_BYTES: usize = 64;
/// The cipher of the data and of the keyslot, in the notation of dm-crypt.
const CIPHER: &str = "aes-xts-plain64";
/// The unit of encryption. A torn write damages no more than on a clear disk, because XTS encrypts
/// every 16 bytes independently.
const SECTOR_BYTES: u64 = 4_096;

/// The key with which the kernel encrypts a volume.
#[derive(Clone, Serialize, Deserialize)]
#[serde(into = "Vec<u8>", try_from = "Vec<u8>")]
pub struct VolumeKey(Zeroizing<[u8; KEY_BYTES]>);

impl VolumeKey {
    /// A random key.
    pub fn generate() -> Self {
        Self::from(random::<KEY_BYTES>())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_slice()
    }

    /// The key XORed with a one-time pad. Applying the pad again gives the key.
    pub fn xor(&self, pad: &[u8; KEY_BYTES]) -> [u8; KEY_BYTES] {
        let mut bytes = *self.0;
        xor_into(&mut bytes, pad);
        bytes
    }
}

impl From<[u8; KEY_BYTES]> for VolumeKey {
    fn from(bytes: [u8; KEY_BYTES]) -> Self {
        Self(Zeroizing::new(bytes))
    }
}

impl From<VolumeKey> for Vec<u8> {
    fn from(key: VolumeKey) -> Self {
        key.as_bytes().into()
    }
}

impl TryFrom<Vec<u8>> for VolumeKey {
    type Error = std::array::TryFromSliceError;

    fn try_from(bytes: Vec<u8>) -> Result<Self, Self::Error> {
        <[u8; KEY_BYTES]>::try_from(Zeroizing::new(bytes).as_slice()).map(Self::from)
    }
}

fn xor_into(target: &mut [u8], other: &[u8]) {
    for (byte, other) in target.iter_mut().zip(other) {
        *byte ^= other;
    }
}

#[cfg(test)]
mod tests;
