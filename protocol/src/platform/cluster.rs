//! The members of the cluster: the keys of nodes, the roster, and the conversation in which a new
//! node joins.
//!
//! A node is identified by its Ed25519 key (RFC 8032). Its name, zone and addresses may change, the
//! key does not. The roster lists the keys that are trusted. Its authoritative copy is in shard 0
//! of metadata. The membership service of each node stores on disk the newest copy that it has
//! received, because a node must know its trusted peers before metadata can connect to them.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// The maximum number of members of a cluster, and of entries in its roster. Former members make
/// room for new ones.
pub const NODES_MAX: usize = 64;
/// The longest name of a node or a zone, in bytes.
pub const NODE_NAME_BYTES_MAX: usize = 64;
/// The default validity of an invitation, in milliseconds.
pub const INVITATION_MS_DEFAULT: u64 = 24 * 60 * 60 * 1_000;

/// The public key of a node's Ed25519 pair.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeKey(pub [u8; 32]);

/// The public key of a node's X25519 pair (RFC 7748), with which gossip between two nodes is
/// encrypted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GossipKey(pub [u8; 32]);

/// The id of a cluster, generated randomly when its first node was created. Tokens and rosters
/// contain it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

/// Implements formatting traits as hexadecimal digits.
macro_rules! format_as_hex {
    ($($trait:ident for $type:ty),*) => {$(
        impl fmt::$trait for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }
    )*};
}

format_as_hex!(Display for NodeKey, Display for ClusterId);
format_as_hex!(Debug for NodeKey, Debug for ClusterId, Debug for GossipKey);

impl FromStr for NodeKey {
    type Err = ();

    /// Parses 64 hexadecimal digits, the form of `Display`.
    fn from_str(text: &str) -> Result<Self, ()> {
        let mut key = [0; 32];
        hex::decode_to_slice(text, &mut key).map_err(|_| ())?;
        Ok(Self(key))
    }
}

/// The status of a node in the roster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStatus {
    /// A member of the cluster.
    Member,
    /// The node has left the cluster gracefully.
    Left,
    /// The node was excluded from the cluster. Other nodes refuse its new connections and close
    /// existing ones.
    Revoked,
}

/// A node in the roster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Its identity.
    pub key: NodeKey,
    /// Encrypts its gossip.
    pub gossip_key: GossipKey,
    /// Its name, unique among the members. At most [`NODE_NAME_BYTES_MAX`] bytes.
    pub name: String,
    /// Its zone. At most [`NODE_NAME_BYTES_MAX`] bytes.
    pub zone: String,
    /// Its capacity for blocks in bytes. 0 for a gateway, which stores none.
    pub capacity_bytes: u64,
    /// The last known `ip:port` at which its bus accepts connections of other buses.
    pub mesh: String,
    /// The last known `ip:port` of its gossip.
    pub gossip: String,
    /// Its membership status.
    pub standing: NodeStatus,
}

impl NodeEntry {
    /// The first rule that the entry violates, as a message. Checks entries that come from other
    /// nodes or from the disk.
    ///
    /// Names of nodes and zones consist of a-z, 0-9 and '-'. An address is empty, or a unicast
    /// address with a port.
    pub fn validation_error(&self) -> Option<String> {
        for (what, name) in [("name", &self.name), ("zone", &self.zone)] {
            let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
            if !(1..=NODE_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
                return Some(format!(
                    "the {what} must have 1 to {NODE_NAME_BYTES_MAX} characters from a-z, 0-9 and '-'"
                ));
            }
        }
        for (what, address) in [("mesh", &self.mesh), ("gossip", &self.gossip)] {
            if !address.is_empty() && address_of(address).is_none() {
                return Some(format!(
                    "other nodes cannot reach the {what} address {address:?}"
                ));
            }
        }
        None
    }
}

/// Parses an `ip:port` that other nodes can reach: a unicast address and a port other than 0.
pub fn address_of(text: &str) -> Option<SocketAddr> {
    let address: SocketAddr = text.parse().ok()?;
    let ip = address.ip();
    let is_unicast = !ip.is_unspecified() && !ip.is_multicast();
    (is_unicast && address.port() != 0).then_some(address)
}

/// All nodes ever admitted to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// The cluster.
    pub cluster: ClusterId,
    /// Each change increments it by one. The copy with the higher version wins.
    pub version: u64,
    /// At most [`NODES_MAX`], in the order in which they joined.
    pub nodes: Vec<NodeEntry>,
}

impl Roster {
    /// The node with this key, if it is a member.
    pub fn member(&self, key: &NodeKey) -> Option<&NodeEntry> {
        self.members().find(|node| node.key == *key)
    }

    /// The node with this key, whatever its status.
    pub fn entry(&self, key: &NodeKey) -> Option<&NodeEntry> {
        self.nodes.iter().find(|node| node.key == *key)
    }

    /// The name of the node with this key, or the key if the roster does not have it.
    pub fn name_of(&self, key: &NodeKey) -> String {
        let entry = self.entry(key);
        entry.map_or_else(|| key.to_string(), |entry| entry.name.clone())
    }

    /// The member with this name.
    pub fn named(&self, name: &str) -> Option<&NodeEntry> {
        self.members().find(|node| node.name == name)
    }

    /// The member with this name, or else the most recent former member, because names are reused.
    pub fn last_named(&self, name: &str) -> Option<&NodeEntry> {
        let mut all = self.nodes.iter().rev();
        self.named(name)
            .or_else(|| all.find(|node| node.name == name))
    }

    /// The first rule that the roster violates, as a message. It checks the bounds and the entries,
    /// that keys are unique, and that no two members share a name.
    pub fn validation_error(&self) -> Option<String> {
        if self.nodes.len() > NODES_MAX {
            return Some(format!("more than {NODES_MAX} nodes"));
        }
        let (mut keys, mut names) = (BTreeSet::new(), BTreeSet::new());
        for node in &self.nodes {
            if let Some(error) = node.validation_error() {
                return Some(error);
            }
            if !keys.insert(node.key) {
                return Some(format!("the key {} occurs twice", node.key));
            }
            if node.standing == NodeStatus::Member && !names.insert(&node.name) {
                return Some(format!("two members are named {}", node.name));
            }
        }
        None
    }

    /// All members.
    pub fn members(&self) -> impl Iterator<Item = &NodeEntry> {
        self.nodes
            .iter()
            .filter(|node| node.standing == NodeStatus::Member)
    }
}

/// The conversation between a new node and a member's metadata service, over a connection that the
/// new node's key has authenticated. It is the only conversation that a non-member may have, and it
/// requires an invitation.
pub enum Admission {}

impl Conversation for Admission {
    type Call = AdmissionCall;
    type Answer = Result<Roster, AdmissionError>;
    const NAME: &'static str = "admission";
    const NUMBER: u8 = 20;
    const VERSION: u8 = 1;
}

/// A call from the new node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdmissionCall {
    /// Asks for admission. Harmless to repeat with the same key, even if the answer was lost: the
    /// first key to use a token may use it again.
    Join {
        /// The cluster in the token.
        cluster: ClusterId,
        /// The token's secret.
        secret: [u8; 32],
        /// The new node. Its key must be the one that authenticated the connection.
        node: NodeEntry,
    },
}

/// Why a node is not admitted. Both nodes log it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AdmissionError {
    /// No such invitation.
    #[error("unknown token; create a new one with `trousseau node invite`")]
    UnknownToken,
    /// Another node has used the token.
    #[error("another node has used this token; create a new one with `trousseau node invite`")]
    UsedToken,
    /// The token has expired.
    #[error("the token has expired; create a new one with `trousseau node invite`")]
    ExpiredToken,
    /// The token belongs to another cluster.
    #[error("the token belongs to another cluster")]
    OtherCluster,
    /// Another member has this name.
    #[error("a member named {0} already exists; choose another name")]
    NameTaken(String),
    /// This key was revoked.
    #[error("this node was revoked; it can only rejoin with a new identity")]
    Revoked,
    /// The cluster has [`NODES_MAX`] nodes.
    #[error("the cluster has reached the limit of {NODES_MAX} nodes")]
    Full,
    /// The call is invalid, for the given reason.
    #[error("refused: {0}")]
    Refused(String),
    /// No node can decide at the moment. The caller may retry later.
    #[error("the cluster cannot admit nodes at the moment: {0}")]
    Unavailable(String),
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;

    fn node(number: u8) -> NodeEntry {
        NodeEntry {
            key: NodeKey([number; 32]),
            gossip_key: GossipKey([number; 32]),
            name: format!("node-{number}"),
            zone: "home".into(),
            capacity_bytes: 0,
            mesh: "192.168.1.20:3901".into(),
            gossip: "[2001:db8::20]:3902".into(),
            standing: NodeStatus::Member,
        }
    }

    #[test]
    fn node_key_parses_from_its_display_form() {
        let key = NodeKey(std::array::from_fn(|at| at as u8));
        assert_eq!(key.to_string().parse(), Ok(key));
        for invalid in ["", "00", &"g".repeat(64), &"0".repeat(63), &"é".repeat(32)] {
            assert_eq!(invalid.parse::<NodeKey>(), Err(()), "{invalid}");
        }
    }

    #[test]
    fn only_unicast_addresses_with_a_port_are_reachable() {
        for valid in ["127.0.0.1:1", "[::1]:65535", "192.168.1.20:3901"] {
            assert!(address_of(valid).is_some(), "{valid}");
        }
        for invalid in [
            "",
            "127.0.0.1",
            "127.0.0.1:0",
            "0.0.0.0:1",
            "[::]:1",
            "224.0.0.1:1",
            "[ff02::1]:1",
            "localhost:1",
        ] {
            assert!(address_of(invalid).is_none(), "{invalid}");
        }
    }

    #[test]
    fn each_broken_rule_of_a_roster_is_reported() {
        let roster = |nodes: Vec<NodeEntry>| Roster {
            cluster: ClusterId([1; 16]),
            version: 1,
            nodes,
        };
        let good = roster(vec![node(1), node(2)]);
        assert_eq!(good.validation_error(), None);
        assert_eq!(good.named("node-2").unwrap().key, node(2).key);
        let check = |change: &dyn Fn(&mut Roster), expected: &str| {
            let mut roster = good.clone();
            change(&mut roster);
            let error = roster.validation_error().unwrap();
            assert!(error.contains(expected), "{error}");
        };
        check(&|roster| roster.nodes[1].name = String::new(), "name must");
        check(&|roster| roster.nodes[1].name = "A b".into(), "name must");
        check(&|roster| roster.nodes[1].zone = "z".repeat(65), "zone must");
        check(&|roster| roster.nodes[0].mesh = "[::]:1".into(), "mesh");
        check(&|roster| roster.nodes[0].gossip = "x".into(), "gossip");
        check(&|roster| roster.nodes[1].key = node(1).key, "occurs twice");
        check(
            &|roster| roster.nodes[1].name = "node-1".into(),
            "two members",
        );
        check(
            &|roster| roster.nodes = (0..=NODES_MAX as u8).map(node).collect(),
            "more than 64",
        );
        let mut left = good.clone();
        (left.nodes[1].name, left.nodes[1].standing) = ("node-1".into(), NodeStatus::Left);
        assert_eq!(left.validation_error(), None, "its name is free");
        assert!(left.member(&node(2).key).is_none());
    }
}
