//! The encryption of an appliance's data partition: its state, and what `disks` and membership
//! exchange to unlock it.

use crate::cluster::NodeKey;
use serde::{Deserialize, Serialize};

/// What a locked node sends to a helper to get its share. It is not secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// The helper.
    pub helper: NodeKey,
    /// An X25519 public key whose secret was discarded.
    pub point: [u8; 32],
}

/// The secret from a helper that unwraps the volume key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share(pub [u8; 32]);

impl std::fmt::Debug for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Share(..)")
    }
}

/// The state of the data partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskEncryption {
    /// It is not encrypted.
    Off,
    /// It is not encrypted, because it was created before `node.toml` asked for that.
    Ignored,
    /// It is encrypted.
    On {
        /// Whether the node still waits for the key.
        is_locked: bool,
        /// The names of the members that can unlock it.
        helpers: Vec<String>,
        /// The failed writes that weaken the protection, as messages.
        errors: Vec<String>,
        /// Whether the TPM can unlock it.
        tpm: TpmUnlock,
    },
}

/// Whether the machine's TPM can unlock the data partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TpmUnlock {
    /// `node.toml` does not ask for it.
    #[default]
    Off,
    /// It can.
    Sealed {
        /// Without Secure Boot, it does so for any system that boots on this machine.
        has_secure_boot: bool,
    },
    /// It must not, because the cluster has other members, and a TPM ignores their revocations.
    NotAlone,
    /// It cannot: the reason.
    Failed(String),
}

impl DiskEncryption {
    /// Whether the node still waits for the key.
    pub fn is_locked(&self) -> bool {
        matches!(
            self,
            Self::On {
                is_locked: true,
                ..
            }
        )
    }
}
