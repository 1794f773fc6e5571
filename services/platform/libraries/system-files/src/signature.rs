//! The signatures of systems: Ed25519, in the format of `ssh-keygen -Y sign` (OpenSSH's
//! PROTOCOL.sshsig), and the rule for which systems an appliance accepts.

use crate::Refusal;
use protocol::systems::SigningKey;
use ssh_key::public::{Ed25519PublicKey, KeyData};
use ssh_key::{Algorithm, HashAlg, PublicKey, SshSig};

/// Keeps a signature that the same key has made for another purpose from being valid for a system.
pub const NAMESPACE: &str = "trousseau-system";

/// A signature, and the key that has made it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signature {
    pub(crate) key: SigningKey,
    pub(crate) value: [u8; 64],
}

impl Signature {
    /// Reads the output of `ssh-keygen -Y sign`; `None` unless the key is an Ed25519 key.
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        let signature = SshSig::from_pem(pem).ok()?;
        Some(Self {
            key: signature.public_key().ed25519()?.0,
            value: signature.signature_bytes().try_into().ok()?,
        })
    }

    pub(crate) fn is_valid_for(&self, message: &[u8]) -> bool {
        let verified = || {
            let value = ssh_key::Signature::new(Algorithm::Ed25519, self.value)?;
            let signature = SshSig::new(key_data(&self.key), NAMESPACE, HashAlg::Sha512, value)?;
            PublicKey::from(key_data(&self.key)).verify(NAMESPACE, message, &signature)
        };
        verified().is_ok()
    }
}

/// The fingerprint of a key, as `ssh-keygen -l` prints it.
pub fn fingerprint(key: &SigningKey) -> String {
    key_data(key).fingerprint(HashAlg::Sha256).to_string()
}

/// Checks that a system's `signer` is one of the `trusted` keys.
pub(crate) fn check_signer(
    signer: Option<&SigningKey>,
    trusted: &[SigningKey],
) -> Result<(), Refusal> {
    let trusted = trusted.to_vec();
    match signer {
        Some(signer) if trusted.contains(signer) => Ok(()),
        Some(&signer) => Err(Refusal::UnknownSigner { signer, trusted }),
        None => Err(Refusal::Unsigned { trusted }),
    }
}

fn key_data(key: &SigningKey) -> KeyData {
    KeyData::Ed25519(Ed25519PublicKey(*key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{key, sign, sign_for};

    #[test]
    fn signature_is_valid_for_one_message_and_purpose() {
        assert!(sign(1, b"system").is_valid_for(b"system"));
        assert!(!sign(1, b"system").is_valid_for(b"other"));
        assert!(!sign_for("git", 1, b"system").is_valid_for(b"system"));
        let forged = Signature {
            key: key(2),
            ..sign(1, b"system")
        };
        assert!(!forged.is_valid_for(b"system"));
    }
}
