//! The keys of the node, derived from a seed that is generated at its first start.
//!
//! The seed itself never leaves this module; only derived keys do. The bus is the only daemon that
//! gets the Ed25519 seed, with which it authenticates the node to other buses. Only membership gets
//! the X25519 secret, which encrypts datagrams. Neither secret reveals anything about the other.

use crate::Error;
use crate::files;
use ed25519_dalek::SigningKey;
use protocol::cluster::NodeKey;
use rustix::io::Errno;
use std::os::fd::BorrowedFd;

/// The file in the data directory that holds the hex-encoded seed.
const SEED_FILE: &str = "seed";
const SEED_BYTES: usize = 32;
/// The contexts of BLAKE3's key derivation. They must never change, because every node would get a
/// new key.
const IDENTITY_CONTEXT: &str = "trousseau 2026 node identity ed25519";
const GOSSIP_CONTEXT: &str = "trousseau 2026 gossip x25519";

/// The keys that are derived from the seed.
pub struct Keys {
    /// The public key that identifies the node.
    pub node_key: NodeKey,
    /// The Ed25519 secret, which also signs applications.
    pub identity: [u8; 32],
    /// The X25519 secret.
    pub gossip: [u8; 32],
}

impl Keys {
    /// Derives the keys from the seed in the data directory, and generates the seed at the first
    /// start.
    pub fn of(data: BorrowedFd<'_>) -> Result<Self, Error> {
        let context = |errno| Error::Data(SEED_FILE.into(), errno);
        let text = match files::read(data, SEED_FILE) {
            Err(Errno::NOENT) => return generate(data).map_err(context),
            other => other.map_err(context)?,
        };
        // A damaged seed is never replaced: the node would get a new key, which its cluster does
        // not know.
        let seed = parse(&text).ok_or_else(|| {
            Error::Failed(format!(
                "data directory: {SEED_FILE}: expected {SEED_BYTES} bytes in hexadecimal digits; restore this file from a backup (without it, the cluster does not know this node)"
            ))
        })?;
        Ok(Self::derive(&seed))
    }

    fn derive(seed: &[u8; SEED_BYTES]) -> Self {
        let identity = blake3::derive_key(IDENTITY_CONTEXT, seed);
        let public = SigningKey::from_bytes(&identity).verifying_key();
        Self {
            node_key: NodeKey(public.to_bytes()),
            identity,
            gossip: blake3::derive_key(GOSSIP_CONTEXT, seed),
        }
    }
}

fn generate(data: BorrowedFd<'_>) -> Result<Keys, Errno> {
    let seed: [u8; SEED_BYTES] = runtime::random();
    files::replace(
        data,
        SEED_FILE,
        format!("{}\n", hex::encode(seed)).as_bytes(),
    )?;
    Ok(Keys::derive(&seed))
}

fn parse(text: &[u8]) -> Option<[u8; SEED_BYTES]> {
    let mut seed = [0; SEED_BYTES];
    hex::decode_to_slice(text.trim_ascii_end(), &mut seed).ok()?;
    Some(seed)
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use std::os::fd::AsFd;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_seed_is_private_and_always_gives_the_same_keys() {
        let directory = tempfile::tempdir().unwrap();
        let data = crate::DataDir::open(directory.path()).unwrap();
        let keys = Keys::of(data.as_fd()).unwrap();
        let mode = std::fs::metadata(directory.path().join(SEED_FILE)).unwrap();
        assert_eq!(mode.permissions().mode() & 0o777, 0o600);
        let again = Keys::of(data.as_fd()).unwrap();
        assert_eq!(again.node_key, keys.node_key);
        assert_eq!((again.identity, again.gossip), (keys.identity, keys.gossip));
        let other = tempfile::tempdir().unwrap();
        let other = crate::DataDir::open(other.path()).unwrap();
        assert_ne!(Keys::of(other.as_fd()).unwrap().node_key, keys.node_key);
    }

    /// These values must never change, because every node would get a new key.
    #[test]
    fn key_derivation_never_changes() {
        let keys = Keys::derive(&[7; 32]);
        assert_eq!(
            keys.identity,
            blake3::derive_key(IDENTITY_CONTEXT, &[7; 32])
        );
        let signing = SigningKey::from_bytes(&keys.identity);
        assert_eq!(keys.node_key.0, signing.verifying_key().to_bytes());
        assert_ne!(keys.gossip, keys.identity);
        assert_eq!(
            (keys.node_key.to_string(), keys.gossip[..4].to_vec()),
            (
                "fd139e7efc052b7884f3bce217895fea7fd0141eba2a4d2e75f9594e272a2cc3".to_owned(),
                vec![9, 218, 100, 172]
            )
        );
    }

    #[test]
    fn a_damaged_seed_is_refused_and_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let data = crate::DataDir::open(directory.path()).unwrap();
        for text in [
            "",
            "abc",
            &"g".repeat(64),
            &"+1".repeat(32),
            &"é".repeat(32),
        ] {
            std::fs::write(directory.path().join(SEED_FILE), text).unwrap();
            assert!(Keys::of(data.as_fd()).is_err(), "{text}");
            let stored = std::fs::read_to_string(directory.path().join(SEED_FILE)).unwrap();
            assert_eq!(stored, text);
        }
    }
}
