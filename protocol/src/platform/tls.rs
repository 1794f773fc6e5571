//! The session keys of an established TLS connection. One process performs the handshake, and
//! another handles the records.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The keys of both directions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionKeys {
    /// The keys for outgoing records.
    pub seal: RecordKeys,
    /// The keys for incoming records.
    pub open: RecordKeys,
}

/// The keys of one direction.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordKeys {
    /// The version, which determines the format of records.
    pub version: TlsVersion,
    /// The cipher with its key (`write_key`).
    pub cipher: Cipher,
    /// The IV from which nonces are derived (`write_iv`).
    pub iv: [u8; 12],
    /// The sequence number of the next record.
    pub sequence: u64,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TlsVersion {
    /// 1.2 (RFC 5246), for old clients.
    Tls12,
    /// 1.3 (RFC 8446).
    Tls13,
}

/// A cipher with its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cipher {
    /// AES-128-GCM, the only cipher used between nodes.
    Aes128Gcm([u8; 16]),
    /// AES-256-GCM.
    Aes256Gcm([u8; 32]),
    /// ChaCha20-Poly1305.
    ChaCha20Poly1305([u8; 32]),
}

/// Omits the keys, so that the value is safe to log.
impl fmt::Debug for RecordKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecordKeys(record {})", self.sequence)
    }
}
