//! The password of a site, as a salted hash.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use std::num::NonZeroU32;

/// The first field of the stored form. It implies [`ITERATIONS`].
const SCHEME: &str = "pbkdf2-sha256-20000";
/// `web` verifies passwords on its request threads, so the iteration count is chosen to cost only a
/// few milliseconds.
const ITERATIONS: NonZeroU32 = NonZeroU32::MIN.saturating_add(19_999);

/// A salted hash of a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Password {
    salt: [u8; 16],
    hash: [u8; 32],
}

impl Password {
    /// Hashes `password` with a random `salt`.
    pub fn new(password: &[u8], salt: [u8; 16]) -> Self {
        let mut hash = [0; 32];
        pbkdf2::derive(PBKDF2_HMAC_SHA256, ITERATIONS, &salt, password, &mut hash);
        Self { salt, hash }
    }

    /// Parses the output of [`Self::to_text`].
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?.strip_prefix(SCHEME)?;
        let (salt, hash) = text.strip_prefix('$')?.split_once('$')?;
        Some(Self {
            salt: STANDARD.decode(salt).ok()?.try_into().ok()?,
            hash: STANDARD.decode(hash).ok()?.try_into().ok()?,
        })
    }

    /// The stored form: scheme, salt and hash.
    pub fn to_text(&self) -> String {
        let (salt, hash) = (STANDARD.encode(self.salt), STANDARD.encode(self.hash));
        format!("{SCHEME}${salt}${hash}")
    }

    /// The password in an `Authorization` header of the Basic scheme. The user name is ignored.
    pub fn from_basic_auth(authorization: &str) -> Option<Vec<u8>> {
        let (scheme, encoded) = authorization.split_once(' ')?;
        scheme.eq_ignore_ascii_case("basic").then_some(())?;
        let mut pair = STANDARD.decode(encoded.trim()).ok()?;
        let colon = pair.iter().position(|byte| *byte == b':')?;
        Some(pair.split_off(colon + 1))
    }

    /// Whether `password` is the right one. This is slow on purpose.
    pub fn verify(&self, password: &[u8]) -> bool {
        let Self { salt, hash } = self;
        pbkdf2::verify(PBKDF2_HMAC_SHA256, ITERATIONS, salt, password, hash).is_ok()
    }

    /// A fast digest that lets a cache recognise a password already verified against this hash.
    pub fn fingerprint(&self, password: &[u8]) -> Vec<u8> {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &self.hash);
        ring::hmac::sign(&key, password).as_ref().to_vec()
    }
}
