//! The encryption of gossip datagrams between two members: each is encrypted for one receiver and
//! authenticates its sender, with the long-lived keys of both.
//!
//! The key is derived with BLAKE3 from the X25519 shared secret (RFC 7748), both public keys in
//! byte order, and the cluster id. A datagram consists of the first eight bytes of the sender's
//! node key, a random nonce, and the message in XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha-03)
//! with those eight bytes as associated data.
//!
//! There is no cluster-wide key, so a node that is not in the roster cannot send valid datagrams,
//! and removing a node from the roster excludes it. An attacker can replay a datagram, but that has
//! no effect: SWIM orders updates by generations and incarnations, so an old one changes nothing.

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use curve25519_dalek::montgomery::MontgomeryPoint;
use protocol::cluster::{ClusterId, GossipKey, NodeKey, Roster};
use std::collections::{BTreeMap, VecDeque};

/// The maximum datagram size, excluding IP and UDP headers. It fits every internet path that
/// carries IPv6 (RFC 8200: 1,280 bytes).
pub(crate) const DATAGRAM_BYTES_MAX: usize = 1_200;
/// The number of bytes that encryption adds to a message.
const OVERHEAD_BYTES: usize = SENDER_BYTES + NONCE_BYTES + TAG_BYTES;
/// The longest message.
pub(crate) const MESSAGE_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - OVERHEAD_BYTES;
pub(crate) const SENDER_BYTES: usize = 8;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
/// The context string for BLAKE3's key derivation.
const CONTEXT: &str = "trousseau 2026 gossip datagram";

/// The keys with which this node encrypts and decrypts datagrams.
pub(crate) struct DatagramCipher {
    own: NodeKey,
    secret: [u8; 32],
    public: GossipKey,
    peers: BTreeMap<[u8; SENDER_BYTES], Peer>,
}

struct Peer {
    key: NodeKey,
    cipher: XChaCha20Poly1305,
}

impl DatagramCipher {
    /// Creates the cipher for the node with this key and X25519 secret. It has no peers yet.
    pub(crate) fn new(own: NodeKey, secret: [u8; 32]) -> Self {
        Self {
            own,
            secret,
            public: GossipKey(MontgomeryPoint::mul_base_clamped(secret).to_bytes()),
            peers: BTreeMap::new(),
        }
    }

    /// The public key for other nodes.
    pub(crate) fn public(&self) -> GossipKey {
        self.public
    }

    /// Replaces the peers with the members of the roster. There are none if this node is not a
    /// member.
    pub(crate) fn update_roster(&mut self, roster: &Roster) {
        self.peers.clear();
        if roster.member(&self.own).is_none() {
            return;
        }
        for node in roster.members().filter(|node| node.key != self.own) {
            if let Some(cipher) = self.cipher(roster.cluster, node.gossip_key) {
                let key = node.key;
                self.peers.insert(sender_of(&key), Peer { key, cipher });
            }
        }
    }

    /// `None` for a key of small order, which would make the shared secret zero.
    fn cipher(&self, cluster: ClusterId, peer: GossipKey) -> Option<XChaCha20Poly1305> {
        let shared = MontgomeryPoint(peer.0).mul_clamped(self.secret).to_bytes();
        if shared == [0; 32] {
            return None;
        }
        let mut keys = [self.public.0, peer.0];
        keys.sort();
        let [first, second] = keys;
        let parts: [&[u8]; 4] = [&shared, &first, &second, &cluster.0];
        let key = blake3::derive_key(CONTEXT, &parts.concat());
        Some(XChaCha20Poly1305::new(&key.into()))
    }

    /// Encrypts a message for `to`. `None` if that node is not a peer, or the message is too long.
    pub(crate) fn seal(&self, to: &NodeKey, message: &[u8]) -> Option<Vec<u8>> {
        let peer = self.peers.get(&sender_of(to));
        let peer = peer.filter(|peer| peer.key == *to)?;
        if message.len() > MESSAGE_BYTES_MAX {
            return None;
        }
        let nonce: [u8; NONCE_BYTES] = runtime::random();
        let sender = sender_of(&self.own);
        let payload = Payload {
            msg: message,
            aad: &sender,
        };
        let sealed = peer.cipher.encrypt(&XNonce::from(nonce), payload);
        Some([&sender[..], &nonce, &sealed.ok()?].concat())
    }

    /// Decrypts a datagram and returns the sender and the message. `None` unless a peer has
    /// encrypted it for this node.
    pub(crate) fn open(&self, datagram: &[u8]) -> Option<(NodeKey, Vec<u8>)> {
        if datagram.len() > DATAGRAM_BYTES_MAX {
            return None;
        }
        let (sender, rest) = datagram.split_first_chunk::<SENDER_BYTES>()?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_BYTES>()?;
        let peer = self.peers.get(sender)?;
        let payload = Payload {
            msg: sealed,
            aad: sender,
        };
        let message = peer.cipher.decrypt(&XNonce::from(*nonce), payload).ok()?;
        Some((peer.key, message))
    }
}

/// The nonces of recent datagrams. Many are sent both by UDP and over a link, and arrive twice.
#[derive(Default)]
pub(crate) struct Duplicates(VecDeque<[u8; NONCE_BYTES]>);

impl Duplicates {
    const NONCES_MAX: usize = 64;

    /// Whether an authentic datagram arrives for the first time.
    pub(crate) fn is_new(&mut self, datagram: &[u8]) -> bool {
        let nonce = datagram.get(SENDER_BYTES..).and_then(<[u8]>::first_chunk);
        let Some(nonce) = nonce.filter(|nonce| !self.0.contains(nonce)) else {
            return false;
        };
        self.0.truncate(Self::NONCES_MAX - 1);
        self.0.push_front(*nonce);
        true
    }
}

/// The bytes that identify the sender in a datagram. Metadata refuses to admit a node whose key
/// prefix collides with another node's.
pub(crate) fn sender_of(key: &NodeKey) -> [u8; SENDER_BYTES] {
    let first = key.0.first_chunk();
    first.copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use crate::tests::{entry, roster};
    use proptest::prelude::*;
    use protocol::cluster::NodeStatus;

    fn node(number: u8) -> DatagramCipher {
        let mut datagram_cipher = DatagramCipher::new(entry(number).key, [number; 32]);
        datagram_cipher.update_roster(&roster([entry(1), entry(2), entry(3)]));
        datagram_cipher
    }

    fn sealed(from: u8, to: u8, message: &[u8]) -> Vec<u8> {
        node(from).seal(&entry(to).key, message).unwrap()
    }

    #[test]
    fn only_the_receiver_can_open_a_datagram() {
        for length in [0, 1, MESSAGE_BYTES_MAX] {
            let message = vec![7; length];
            let datagram = sealed(1, 2, &message);
            assert_eq!(datagram.len(), length + OVERHEAD_BYTES);
            assert_eq!(node(2).open(&datagram), Some((entry(1).key, message)));
            assert_eq!(node(3).open(&datagram), None, "overheard");
            assert_eq!(node(1).open(&datagram), None, "sent back to its sender");
        }
        let long = node(1).seal(&entry(2).key, &[0; MESSAGE_BYTES_MAX + 1]);
        assert_eq!(long, None);
        assert_ne!(sealed(1, 2, b"x"), sealed(1, 2, b"x"), "the nonce is fresh");
    }

    #[test]
    fn non_members_can_neither_send_nor_receive() {
        let outsider = {
            let mut outsider = DatagramCipher::new(entry(9).key, [9; 32]);
            outsider.update_roster(&roster([entry(9), entry(2)]));
            outsider
        };
        let datagram = outsider.seal(&entry(2).key, b"let me in").unwrap();
        assert_eq!(node(2).open(&datagram), None);
        assert_eq!(node(2).seal(&entry(9).key, b"no"), None);
        // Spoofs a member's sender prefix.
        let mut forged = datagram;
        forged[..SENDER_BYTES].copy_from_slice(&entry(1).key.0[..SENDER_BYTES]);
        assert_eq!(node(2).open(&forged), None);
    }

    #[test]
    fn former_members_can_neither_send_nor_receive() {
        for standing in [NodeStatus::Left, NodeStatus::Revoked] {
            let mut gone = entry(1);
            gone.standing = standing;
            let now = roster([gone, entry(2), entry(3)]);
            let (mut one, mut two) = (node(1), node(2));
            two.update_roster(&now);
            assert_eq!(two.open(&sealed(1, 2, b"still here")), None);
            assert_eq!(two.seal(&entry(1).key, b"x"), None);
            one.update_roster(&now);
            assert_eq!(one.open(&sealed(2, 1, b"x")), None);
            assert_eq!(one.seal(&entry(2).key, b"x"), None);
        }
    }

    #[test]
    fn datagrams_of_another_cluster_are_refused() {
        let mut other = roster([entry(1), entry(2)]);
        other.cluster.0[0] ^= 1;
        let mut two = node(2);
        two.update_roster(&other);
        assert_eq!(two.open(&sealed(1, 2, b"x")), None);
    }

    #[test]
    fn key_of_small_order_is_refused() {
        let mut weak = entry(2);
        weak.gossip_key = GossipKey([0; 32]);
        let mut one = node(1);
        one.update_roster(&roster([entry(1), weak]));
        assert_eq!(one.seal(&entry(2).key, b"x"), None);
    }

    /// The test vector of RFC 7748, 6.1.
    #[test]
    fn shared_secret_matches_the_x25519_test_vector() {
        let hex = |text: &str| -> [u8; 32] {
            let byte = |at: usize| u8::from_str_radix(&text[2 * at..2 * at + 2], 16).unwrap();
            std::array::from_fn(byte)
        };
        let alice = hex("8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a");
        let bob = hex("5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb");
        let public = hex("de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f");
        let shared = hex("4a5d9d5ba4ce2de1728e3bf480350f25e07e21c947d19e3376f09b3c1e161742");
        let bob_cipher = DatagramCipher::new(NodeKey([2; 32]), bob);
        assert_eq!(bob_cipher.public(), GossipKey(public));
        let found = MontgomeryPoint(alice).mul_clamped(bob).to_bytes();
        assert_eq!(found, shared);
    }

    proptest! {
        #[test]
        fn changed_or_truncated_datagram_is_refused(at: prop::sample::Index, flip in 1_u8.., cut: bool) {
            let mut datagram = sealed(1, 2, b"a message of some length");
            let at = at.index(datagram.len());
            if cut {
                datagram.truncate(at);
            } else {
                datagram[at] ^= flip;
            }
            prop_assert_eq!(node(2).open(&datagram), None);
        }

        #[test]
        fn any_bytes_are_refused(mut bytes in proptest::collection::vec(any::<u8>(), 0..1_300), named: bool) {
            if named && bytes.len() >= SENDER_BYTES {
                bytes[..SENDER_BYTES].copy_from_slice(&entry(1).key.0[..SENDER_BYTES]);
            }
            prop_assert_eq!(node(2).open(&bytes), None);
        }
    }
}
