//! Encrypts requests, codes, tokens and cookies, so that issuing one stores nothing.

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use members::base64url;
use serde::Serialize;
use serde::de::DeserializeOwned;

const NONCE_BYTES: usize = 24;

/// A value opens only for the purpose for which it was sealed. A changed layout needs a new number.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Request = 1,
    Code = 2,
    AccessToken = 3,
    RefreshToken = 4,
    SiteCookie = 5,
}

pub(crate) struct SealingKey(XChaCha20Poly1305);

impl SealingKey {
    pub(crate) fn new(secret: [u8; 32]) -> Self {
        Self(XChaCha20Poly1305::new(&secret.into()))
    }

    /// The value and its expiry, in base64url.
    pub(crate) fn seal(&self, purpose: Purpose, value: &impl Serialize, expires_ms: u64) -> String {
        // Neither step fails for plain structs, and an empty result would never open.
        let msg = &postcard::to_vec(&(value, expires_ms)).unwrap_or_default();
        let (nonce, aad) = (runtime::random::<NONCE_BYTES>(), &[purpose as u8]);
        let sealed = self.0.encrypt(&nonce.into(), Payload { msg, aad });
        base64url::encode([&nonce[..], &sealed.unwrap_or_default()].concat())
    }

    /// The value and its expiry, if it is authentic and has not expired.
    pub(crate) fn open<T: DeserializeOwned>(
        &self,
        purpose: Purpose,
        text: &str,
        now_ms: u64,
    ) -> Option<(T, u64)> {
        let bytes = base64url::decode(text)?;
        let ((nonce, msg), aad) = (bytes.split_first_chunk::<NONCE_BYTES>()?, &[purpose as u8]);
        let plain = self.0.decrypt(&(*nonce).into(), Payload { msg, aad });
        let (value, expires_ms) = postcard::from_bytes(&plain.ok()?).ok()?;
        (now_ms < expires_ms).then_some((value, expires_ms))
    }
}

/// SHA-256 in base64url.
pub(crate) fn fingerprint(bytes: impl AsRef<[u8]>) -> String {
    base64url::encode(ring::digest::digest(&ring::digest::SHA256, bytes.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_opens_with_its_key_and_purpose_until_it_expires() {
        let text = SealingKey::new([1; 32]).seal(Purpose::Code, &7_u8, 100);
        let open = |key, purpose, now_ms| SealingKey::new([key; 32]).open(purpose, &text, now_ms);
        assert_eq!(open(1, Purpose::Code, 99), Some((7_u8, 100)));
        assert_eq!(open(1, Purpose::Code, 100), None);
        assert_eq!(open(1, Purpose::AccessToken, 99), None);
        assert_eq!(open(2, Purpose::Code, 99), None);
    }
}
