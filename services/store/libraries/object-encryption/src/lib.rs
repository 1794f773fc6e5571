//! Encryption of objects at rest: encrypts object data in chunks, wraps data keys with a master
//! key, and verifies customer-provided keys.
//!
//! Every object and every part is a *stream* with its own random salt. The stream's key is derived
//! from a secret and the salt (HKDF, RFC 5869). The secret is either a random data key, which
//! metadata stores wrapped by a master key (SSE-S3), or the key that the client sends with each
//! request (SSE-C). Only a salted proof of a client's key is stored. Pure: bytes in, bytes out; the
//! caller supplies salts and keys.
//!
//! *Not* detected: an old version of an object that is restored together with its metadata row.
//! Rows are trusted; block files are not.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod customer;
mod stream;
mod wrap;

pub use customer::{proof, verify_proof};
pub use stream::{CHUNK_BYTES, Opener, PLAIN_BYTES, Sealer, TAG_BYTES, chunks_of, sealed_bytes};
pub use wrap::{WRAPPED_BYTES, kms_secret, open_secret, seal_secret, unwrap, wrap};

use ring::aead::{AES_256_GCM, LessSafeKey, UnboundKey};
use ring::hkdf::{HKDF_SHA256, KeyType, Salt as HkdfSalt};
use std::fmt;

/// The size of a key: AES-256.
pub const KEY_BYTES: usize = 32;
/// The size of a salt. Salts are random; with 32 bytes a collision is practically impossible.
pub const SALT_BYTES: usize = 32;

/// A secret from which the keys of streams are derived.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; KEY_BYTES]);

impl fmt::Debug for Secret {
    // Secrets must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret(hidden)")
    }
}

/// The data does not match what was encrypted with this key: it is damaged, truncated, reordered,
/// or from another stream. None of it may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("encrypted data is damaged")]
pub struct Damaged;

/// The output length of the key derivation.
struct KeyLength;

impl KeyType for KeyLength {
    fn len(&self) -> usize {
        KEY_BYTES
    }
}

/// Derives 32 bytes for one purpose. HKDF yields up to 8,160 bytes, so this cannot fail in
/// practice. It still returns a `Result`, because the alternative would be a key of zeros.
fn derive(secret: &Secret, salt: &[u8; SALT_BYTES], purpose: &str) -> Result<[u8; 32], Damaged> {
    let mut derived = [0; KEY_BYTES];
    let extracted = HkdfSalt::new(HKDF_SHA256, salt).extract(&secret.0);
    let purpose = [purpose.as_bytes()];
    let expanded = extracted.expand(&purpose, KeyLength);
    let filled = expanded.and_then(|material| material.fill(&mut derived));
    filled.map(|()| derived).map_err(|_| Damaged)
}

/// Derives an AES-256-GCM key for one purpose.
fn derive_key(
    secret: &Secret,
    salt: &[u8; SALT_BYTES],
    purpose: &str,
) -> Result<LessSafeKey, Damaged> {
    let key = UnboundKey::new(&AES_256_GCM, &derive(secret, salt, purpose)?);
    key.map(LessSafeKey::new).map_err(|_| Damaged)
}
