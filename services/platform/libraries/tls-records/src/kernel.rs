//! Kernel TLS (`tls` in the kernel's networking documentation): gives the keys of a connection to
//! the kernel.

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{TcpTlsRx, TcpTlsTx, TcpUlp, TlsCryptoInfo};
use protocol::tls::{Cipher, RecordKeys, SessionKeys, TlsVersion};
use rustix::io::Errno;
use std::os::fd::BorrowedFd;

/// A kTLS setup step that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{step}: {errno}")]
pub struct KernelTlsError {
    /// The name of the step.
    pub step: &'static str,
    /// The error.
    pub errno: Errno,
}

/// Makes the kernel encrypt the data written to `socket` and decrypt the received data.
///
/// # Errors
/// The first step that fails. If `TCP_ULP` fails, the socket is unchanged; if a later step fails,
/// it is unusable. TLS 1.2 fails before the first step, because the kernel could reuse a nonce from
/// the handshake.
pub fn enable_kernel_tls(socket: BorrowedFd<'_>, keys: &SessionKeys) -> Result<(), KernelTlsError> {
    let missing = |step| {
        move |errno: nix::errno::Errno| KernelTlsError {
            step,
            errno: Errno::from_raw_os_error(errno as i32),
        }
    };
    let (Some(seal), Some(open)) = (info(&keys.seal), info(&keys.open)) else {
        return Err(missing("TCP_ULP")(nix::errno::Errno::EOPNOTSUPP));
    };
    setsockopt(&socket, TcpUlp::default(), b"tls").map_err(missing("TCP_ULP"))?;
    setsockopt(&socket, TcpTlsTx, &seal).map_err(missing("TLS_TX"))?;
    setsockopt(&socket, TcpTlsRx, &open).map_err(missing("TLS_RX"))
}

/// The keys in the kernel's format. For AES-GCM, the first four bytes of the nonce are the salt.
fn info(keys: &RecordKeys) -> Option<TlsCryptoInfo> {
    let header = |cipher_type| libc::tls_crypto_info {
        version: libc::TLS_1_3_VERSION,
        cipher_type,
    };
    if keys.version != TlsVersion::Tls13 {
        return None;
    }
    let [a, b, c, d, iv @ ..] = keys.iv;
    let (salt, rec_seq) = ([a, b, c, d], keys.sequence.to_be_bytes());
    Some(match keys.cipher {
        Cipher::Aes128Gcm(key) => TlsCryptoInfo::Aes128Gcm(libc::tls12_crypto_info_aes_gcm_128 {
            info: header(libc::TLS_CIPHER_AES_GCM_128),
            iv,
            key,
            salt,
            rec_seq,
        }),
        Cipher::Aes256Gcm(key) => TlsCryptoInfo::Aes256Gcm(libc::tls12_crypto_info_aes_gcm_256 {
            info: header(libc::TLS_CIPHER_AES_GCM_256),
            iv,
            key,
            salt,
            rec_seq,
        }),
        Cipher::ChaCha20Poly1305(key) => {
            TlsCryptoInfo::Chacha20Poly1305(libc::tls12_crypto_info_chacha20_poly1305 {
                info: header(libc::TLS_CIPHER_CHACHA20_POLY1305),
                iv: keys.iv,
                key,
                salt: [],
                rec_seq,
            })
        }
    })
}
