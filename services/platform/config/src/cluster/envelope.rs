//! Encrypts bytes for a list of nodes, so that metadata cannot read them.

use chacha20poly1305::aead::{Aead, KeyInit};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use node_data::trust::Identity;
use protocol::cluster::NodeKey;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const KEY_CONTEXT: &str = "trousseau 2027 cluster settings key wrap";

#[derive(Serialize, Deserialize)]
pub(super) struct Envelope {
    /// Random. Each key encrypts one message with it.
    nonce: [u8; 24],
    /// A random key, encrypted with the secret that the sender shares with each recipient.
    keys: BTreeMap<NodeKey, Vec<u8>>,
    ciphertext: Vec<u8>,
}

impl Envelope {
    pub(super) fn seal(
        sender: &Identity,
        recipients: &BTreeSet<NodeKey>,
        plaintext: &[u8],
    ) -> Option<Self> {
        let (key, nonce): ([u8; 32], [u8; 24]) = (runtime::random(), runtime::random());
        let encrypt = |key, bytes: &[u8]| cipher(key).encrypt(&XNonce::from(nonce), bytes).ok();
        let wrap = |node: &NodeKey| Some((*node, encrypt(wrapping_key(sender, node)?, &key)?));
        Some(Self {
            nonce,
            keys: recipients.iter().filter_map(wrap).collect(),
            ciphertext: encrypt(key, plaintext)?,
        })
    }

    pub(super) fn recipients(&self) -> BTreeSet<NodeKey> {
        self.keys.keys().copied().collect()
    }

    /// `None` if `reader` is not a recipient.
    pub(super) fn open(&self, sender: &NodeKey, reader: &Identity) -> Option<Vec<u8>> {
        let decrypt =
            |key, bytes: &[u8]| cipher(key).decrypt(&XNonce::from(self.nonce), bytes).ok();
        let key = decrypt(
            wrapping_key(reader, sender)?,
            self.keys.get(&reader.node())?,
        )?;
        decrypt(key.try_into().ok()?, &self.ciphertext)
    }
}

fn wrapping_key(own: &Identity, peer: &NodeKey) -> Option<[u8; 32]> {
    Some(blake3::derive_key(KEY_CONTEXT, &own.shared_secret(peer)?))
}

fn cipher(key: [u8; 32]) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(&key.into())
}
