//! `[upgrade]`: the keys whose systems an appliance installs.

use crate::encoding::written_as;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use protocol::systems::SigningKey;
use serde::{Deserialize, Serialize};

/// The start of an Ed25519 key's data: its type, and the length of the key (RFC 8709, 4).
const ED25519_PREFIX: &[u8] = b"\0\0\0\x0bssh-ed25519\0\0\0\x20";

/// The verification of new systems.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Upgrade {
    /// The trusted keys, besides the one that has signed the running system.
    pub keys: Vec<UpgradeKey>,
}

/// An Ed25519 public key, written as a line of OpenSSH's `authorized_keys`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct UpgradeKey(pub SigningKey);
written_as!(String, UpgradeKey);

impl TryFrom<String> for UpgradeKey {
    type Error = &'static str;

    fn try_from(line: String) -> Result<Self, Self::Error> {
        let key = || {
            let mut words = line.split_whitespace();
            words.next().filter(|kind| *kind == "ssh-ed25519")?;
            let data = STANDARD.decode(words.next()?).ok()?;
            data.strip_prefix(ED25519_PREFIX)?.try_into().ok()
        };
        key().map(Self).ok_or(
            "not an Ed25519 public key: use the line in the .pub file of `ssh-keygen -t ed25519`",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_ed25519_keys_are_accepted() {
        let data = STANDARD.encode([ED25519_PREFIX, &[7; 32]].concat());
        let parse = UpgradeKey::try_from;
        assert_eq!(
            parse(format!("ssh-ed25519 {data} me\r\n")),
            Ok(UpgradeKey([7; 32]))
        );
        assert!(parse(format!("ssh-rsa {data}")).is_err());
        assert!(parse(format!("ssh-ed25519 {data}AAAA")).is_err());
        assert!(parse("ssh-ed25519".into()).is_err());
    }
}
