//! The repository's master secret: the header file that stores it, and encryption with it.

use crate::{Failure, Result, with_context};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::num::NonZeroU32;

/// The size of an authentication tag.
pub(crate) const TAG_BYTES: u32 = 16;
/// The PBKDF2-HMAC-SHA256 iteration count (OWASP, Password Storage Cheat Sheet). This crate's unit
/// tests use fewer, because unoptimised code needs seconds for each key.
const ROUNDS: NonZeroU32 = NonZeroU32::MIN.saturating_add(if cfg!(test) { 999 } else { 599_999 });
const COMPRESSION_LEVEL: i32 = 3;
/// Associated data that separates the two formats (domain separation).
const SECOND_FORMAT: &[u8] = b"format 2";

/// The ID of a piece.
pub(crate) type Id = [u8; 32];

/// The format of a repository, or of one of its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Format {
    /// Written by release 0.2: ciphertext and tag, with an all-zero nonce.
    First = 1,
    /// A random nonce, an encrypted zstd frame, and the authentication tag.
    Second = 2,
}

/// Encrypts with AES-256-GCM, using a separate derived key for each ID.
#[derive(Clone, Copy)]
pub(crate) struct Secret(Id);

impl Secret {
    /// The ID of a piece with this content.
    pub(crate) fn id_of(&self, bytes: &[u8]) -> Id {
        *blake3::keyed_hash(&self.0, bytes).as_bytes()
    }

    /// Compresses and encrypts in [`Format::Second`].
    pub(crate) fn seal(&self, id: &Id, bytes: &[u8]) -> Result<Vec<u8>> {
        let compressed = zstd::bulk::compress(bytes, COMPRESSION_LEVEL);
        let mut compressed = compressed.map_err(with_context("compression"))?;
        let nonce = runtime::random::<NONCE_LEN>();
        let tag = self.key(id).and_then(|key| {
            let nonce = Nonce::assume_unique_for_key(nonce);
            key.seal_in_place_separate_tag(nonce, Aad::from(SECOND_FORMAT), &mut compressed)
                .ok()
        });
        let tag = tag.ok_or_else(|| Failure("encryption failed".into()))?;
        Ok([&nonce[..], &compressed, tag.as_ref()].concat())
    }

    /// Decrypts and decompresses. `None` if the bytes are damaged, or expand beyond `bytes_max`.
    pub(crate) fn open(
        &self,
        format: Format,
        id: &Id,
        sealed: &[u8],
        bytes_max: u64,
    ) -> Option<Vec<u8>> {
        let decrypt = |nonce, aad: &[u8], sealed: &[u8]| {
            let (nonce, mut bytes) = (Nonce::assume_unique_for_key(nonce), sealed.to_vec());
            let plain = self
                .key(id)?
                .open_in_place(nonce, Aad::from(aad), &mut bytes);
            let length = plain.ok()?.len();
            bytes.truncate(length);
            Some(bytes)
        };
        if format == Format::First {
            return decrypt([0; NONCE_LEN], &[], sealed);
        }
        let (nonce, sealed) = sealed.split_first_chunk()?;
        let frame = decrypt(*nonce, SECOND_FORMAT, sealed)?;
        let length = zstd::zstd_safe::get_frame_content_size(&frame).ok()?;
        let length = length.filter(|length| *length <= bytes_max)?;
        zstd::bulk::decompress(&frame, length as usize).ok()
    }

    /// Encrypts in [`Format::First`]. GCM is a stream cipher, so this also decrypts a damaged
    /// ciphertext, without authentication. Never store the result: the nonce is fixed.
    pub(crate) fn apply_first_format(&self, id: &Id, bytes: &[u8]) -> Option<Vec<u8>> {
        let (nonce, mut sealed) = (Nonce::assume_unique_for_key([0; NONCE_LEN]), bytes.to_vec());
        let key = self.key(id)?;
        let done = key.seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed);
        done.ok().map(|()| sealed)
    }

    fn key(&self, id: &Id) -> Option<LessSafeKey> {
        let key = UnboundKey::new(&AES_256_GCM, &self.id_of(id));
        key.ok().map(LessSafeKey::new)
    }

    fn checksum(&self) -> Id {
        blake3::derive_key("trousseau backup: the right secret", &self.0)
    }
}

/// The content of the header file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) format: Format,
    /// `None` without a passphrase.
    salt: Option<Id>,
    /// The secret, XORed with a key derived from the passphrase if there is one.
    masked: Id,
    checksum: Id,
}

impl Header {
    /// The header of a new repository.
    pub(crate) fn new(passphrase: Option<&str>) -> Result<(Self, Secret)> {
        let (secret, salt) = (Secret(runtime::random()), runtime::random());
        let header = Self {
            format: Format::Second,
            salt: passphrase.map(|_| salt),
            masked: passphrase.map_or(secret.0, |passphrase| mask(secret.0, passphrase, &salt)),
            checksum: secret.checksum(),
        };
        Ok((header, secret))
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self> {
        let header: Value = serde_json::from_slice(bytes).map_err(|_| damaged())?;
        let format = match header.get("format").and_then(Value::as_u64) {
            Some(1) => Format::First,
            Some(2) => Format::Second,
            Some(format @ 3..) => {
                return Err(Failure(format!(
                    "backup format {format} is not supported (at most 2); use a newer release"
                )));
            }
            _ => return Err(damaged()),
        };
        let field = |value: Option<&Value>| {
            let bytes = value.and_then(|value| hex::decode(value.as_str()?).ok());
            let id = bytes.and_then(|bytes| Id::try_from(bytes).ok());
            id.ok_or_else(damaged)
        };
        let salt = header.get("passphrase").map(|one| field(one.get("salt")));
        Ok(Self {
            format,
            salt: salt.transpose()?,
            masked: field(header.get("secret"))?,
            checksum: field(header.get("check"))?,
        })
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let (secret, check) = (hex::encode(self.masked), hex::encode(self.checksum));
        let mut header = json!({"format": self.format as u8, "secret": secret, "check": check});
        if let Some((salt, fields)) = self.salt.zip(header.as_object_mut()) {
            let passphrase = json!({"salt": hex::encode(salt), "rounds": ROUNDS});
            fields.insert("passphrase".into(), passphrase);
        }
        header.to_string().into_bytes()
    }

    pub(crate) fn secret(&self, passphrase: Option<&str>) -> Result<Secret> {
        let secret = match (self.salt, passphrase) {
            (None, None) => Secret(self.masked),
            (Some(salt), Some(passphrase)) => Secret(mask(self.masked, passphrase, &salt)),
            (Some(_), None) => {
                let message = "the backup is encrypted; use --passphrase-file FILE";
                return Err(Failure(message.into()));
            }
            (None, Some(_)) => {
                let message = "the backup has no passphrase; omit --passphrase-file, or choose another target";
                return Err(Failure(message.into()));
            }
        };
        match secret.checksum() == self.checksum {
            true => Ok(secret),
            false if passphrase.is_some() => Err(Failure("the passphrase is wrong".into())),
            false => Err(damaged()),
        }
    }
}

/// XORs `secret` with a key derived from the passphrase.
fn mask(mut secret: Id, passphrase: &str, salt: &Id) -> Id {
    let mut key = [0; 32];
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
    pbkdf2::derive(algorithm, ROUNDS, salt, passphrase.as_bytes(), &mut key);
    for (byte, key) in secret.iter_mut().zip(key) {
        *byte ^= key;
    }
    secret
}

fn damaged() -> Failure {
    Failure("is damaged".into())
}
