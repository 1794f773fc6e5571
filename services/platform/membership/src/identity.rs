//! A node's identity in the gossip: its key is fixed, everything else may change with each of its
//! generations.

use foca::Identity;
use protocol::cluster::NodeKey;
use protocol::membership::{SERVICES_BYTES_MAX, VERSION_BYTES_MAX};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The number of low bits in the generation number that count changes during one process lifetime:
/// renewals and new addresses.
const RENEWAL_BITS: u32 = 20;

/// One generation of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeId {
    pub(crate) key: NodeKey,
    /// The node's gossip address.
    pub(crate) gossip: Option<SocketAddr>,
    /// The address of its bus.
    pub(crate) mesh: Option<SocketAddr>,
    /// Increases with each start, each change of address and each time the node refutes being
    /// declared down. The highest generation wins.
    pub(crate) generation: u64,
    pub(crate) version: String,
    /// The names of its services, separated by spaces.
    pub(crate) services: String,
}

impl NodeId {
    /// The first generation for the `starts`-th start of the process. It is newer than all
    /// generations from earlier starts. Version and services are truncated to their limits.
    pub(crate) fn new(key: NodeKey, starts: u64, version: &str, services: &str) -> Self {
        let truncate_words = |text: &str, bytes_max: usize| {
            let mut short = String::new();
            for word in text.split_whitespace() {
                if short.len() + 1 + word.len() > bytes_max {
                    break;
                }
                if !short.is_empty() {
                    short.push(' ');
                }
                short.push_str(word);
            }
            short
        };
        Self {
            key,
            gossip: None,
            mesh: None,
            generation: starts << RENEWAL_BITS,
            version: truncate_words(version, VERSION_BYTES_MAX),
            services: truncate_words(services, SERVICES_BYTES_MAX),
        }
    }

    /// A placeholder identity with only a key and an address, which is enough for an announcement.
    pub(crate) fn for_announcement(key: NodeKey, gossip: SocketAddr) -> Self {
        Self {
            gossip: Some(gossip),
            ..Self::new(key, 0, "", "")
        }
    }

    /// Whether version and services are within their limits and printable.
    pub(crate) fn is_valid(&self) -> bool {
        let is_printable = |text: &str| text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        self.version.len() <= VERSION_BYTES_MAX
            && self.services.len() <= SERVICES_BYTES_MAX
            && is_printable(&self.version)
            && is_printable(&self.services)
    }
}

impl Identity for NodeId {
    type Addr = NodeKey;

    fn renew(&self) -> Option<Self> {
        Some(Self {
            generation: self.generation.checked_add(1)?,
            ..self.clone()
        })
    }

    fn addr(&self) -> NodeKey {
        self.key
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.generation > other.generation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_list_is_truncated_between_words() {
        let id = |services: &str| NodeId::new(NodeKey([1; 32]), 1, "0.1.0", services);
        assert_eq!(
            id(" block-store  metadata").services,
            "block-store metadata"
        );
        let many = id(&"service ".repeat(40));
        assert!(many.is_valid() && many.services.ends_with("service"));
        assert!(many.services.len() > SERVICES_BYTES_MAX - 10);
        let mut odd = id("");
        odd.version = "0.1\u{7}".into();
        assert!(!odd.is_valid());
    }

    #[test]
    fn later_start_has_a_newer_generation() {
        let mut first = NodeId::new(NodeKey([1; 32]), 1, "", "");
        for _ in 0..1_000 {
            first = first.renew().unwrap();
        }
        let second = NodeId::new(NodeKey([1; 32]), 2, "", "");
        assert!(second.win_addr_conflict(&first) && !first.win_addr_conflict(&second));
    }
}
