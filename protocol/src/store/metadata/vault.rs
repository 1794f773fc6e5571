//! The vault: small values stored by services, such as certificates, each with a secret. They are
//! in the registry, so every node of the cluster has them. Metadata encrypts the secrets at rest
//! with its master keys.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The longest name of an entry in bytes.
pub const VAULT_NAME_BYTES_MAX: usize = 300;
/// The longest value in bytes.
pub const VAULT_VALUE_BYTES_MAX: usize = 40 * 1024;
/// The longest secret in bytes.
pub const VAULT_SECRET_BYTES_MAX: usize = 16 * 1024;

/// The name prefix of the entries that hold the roles of access keys. The `keys` scope may change
/// them.
pub const ROLE_PREFIX: &str = "role/";

/// The name prefix of the entries in which each node lists the names of its own hosts and of its
/// applications' sites: see [`crate::reserved_names`].
pub const RESERVED_NAMES_PREFIX: &str = "reserved-names/";

/// One entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultEntry {
    /// Its name.
    pub name: String,
    /// Incremented by each change, from 1. In a change: the revision that the caller has seen, 0
    /// for none. So if several nodes change an entry concurrently, only one succeeds.
    pub revision: u64,
    /// Readable by everybody with access to the vault; opaque to metadata.
    pub value: Vec<u8>,
    /// When the owner must check the entry again, in milliseconds since 1970.
    pub due_ms: Option<u64>,
    /// Its secret.
    pub secret: VaultSecret,
}

/// The secret of an entry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultSecret {
    /// In plaintext, as its service uses it. Empty if there is none.
    Plain(Vec<u8>),
    /// Encrypted, as it is stored.
    Sealed {
        /// The number of the master key.
        master: u32,
        /// The random salt for deriving a key from the master key.
        salt: [u8; 32],
        /// The ciphertext.
        bytes: Vec<u8>,
    },
    /// Omitted from a listing.
    Hidden,
}

/// Omits the secret, so that the value is safe to log.
impl fmt::Debug for VaultSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VaultSecret")
    }
}
