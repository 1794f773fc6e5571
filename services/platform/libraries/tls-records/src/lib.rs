//! TLS after the handshake: encrypts and decrypts the records of a connection, or offloads that to
//! the kernel (kTLS).
//!
//! This crate performs no handshakes, handles no certificates and opens no sockets. A process with
//! these keys can read and change this one connection, and nothing else.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

#[cfg(feature = "fuzz")]
pub mod fuzz;
mod kernel;
mod record;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use kernel::{KernelTlsError, enable_kernel_tls};
pub use record::{Error, Opened, Opener, PLAIN_BYTES_MAX, Sealer};

use protocol::tls::{Cipher, RecordKeys, SessionKeys, TlsVersion};
use rustls::crypto::CryptoProvider;
use rustls::{ConnectionTrafficSecrets, ExtractedSecrets};

/// The algorithms of all TLS connections. The handshake runs on `ring`, like the records here.
#[expect(
    deprecated,
    reason = "rustls deprecates it only because ring has no post-quantum key exchange"
)]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The keys of a session after its handshake. `None` for a cipher that `rustls` does not currently
/// support.
pub fn session_keys(version: TlsVersion, secrets: ExtractedSecrets) -> Option<SessionKeys> {
    let keys = |(sequence, secrets): (u64, ConnectionTrafficSecrets)| {
        let (cipher, iv) = match &secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => {
                (Cipher::Aes128Gcm(key.as_ref().try_into().ok()?), iv)
            }
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => {
                (Cipher::Aes256Gcm(key.as_ref().try_into().ok()?), iv)
            }
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
                (Cipher::ChaCha20Poly1305(key.as_ref().try_into().ok()?), iv)
            }
            _ => return None,
        };
        Some(RecordKeys {
            version,
            cipher,
            iv: iv.as_ref().try_into().ok()?,
            sequence,
        })
    };
    Some(SessionKeys {
        seal: keys(secrets.tx)?,
        open: keys(secrets.rx)?,
    })
}
