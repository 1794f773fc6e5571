//! Base64url without padding (RFC 4648, 5), in which WebAuthn and JSON Web Tokens write bytes.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

/// The only text that [`decode`] accepts for these bytes.
pub fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// `None` unless the text is an output of [`encode`].
pub fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text).ok()
}
