//! Why an appliance does not install a system.

use crate::signature::fingerprint;
use crate::system_file::SYSTEM_BYTES_MAX;
use protocol::systems::SigningKey;
use serde::{Deserialize, Serialize};

/// What is wrong with a system, or with another node's offer of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the message describes each variant")]
pub enum Refusal {
    #[error("the file is larger than {} MiB", SYSTEM_BYTES_MAX >> 20)]
    TooLarge,
    #[error(
        "the file is incomplete, or was not created by `trousseau node image --efi FILE` (release 0.2 or later)"
    )]
    NotASystem,
    #[error("the file is damaged ({0}): recreate it with `trousseau node image --efi FILE`")]
    Damaged(Damage),
    #[error("the system is signed with the key {}, and the appliance trusts {}: add the key to `keys` in [upgrade] with `config set`", fingerprint(.signer), list(.trusted))]
    UnknownSigner {
        signer: SigningKey,
        trusted: Vec<SigningKey>,
    },
    #[error("the system is not signed, and the appliance trusts {}: create it with `trousseau node image --sign KEY --efi FILE`", list(.trusted))]
    Unsigned { trusted: Vec<SigningKey> },
    #[error("its version is earlier than {}: to go back, run `node install` on each appliance", env!("CARGO_PKG_VERSION"))]
    EarlierVersion,
}

/// The check that a damaged system fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the message describes each variant")]
pub enum Damage {
    #[error("its checksum is wrong")]
    Checksum,
    #[error("its signature is invalid")]
    Signature,
    #[error("its length is wrong")]
    Length,
    #[error("the checksum of its kernel is wrong")]
    Kernel,
    #[error("the hash of its program is wrong")]
    Program,
}

fn list(keys: &[SigningKey]) -> String {
    match keys {
        [] => "no key".into(),
        _ => format!(
            "only {}",
            Vec::from_iter(keys.iter().map(fingerprint)).join(", ")
        ),
    }
}
