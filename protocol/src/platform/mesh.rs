//! The conversation between the buses of two nodes, over a TLS session with mutual authentication:
//! one request and one answer. Then the services take over the connection.
//!
//! The initiating bus sends [`OpenRemote`] in one frame ([`crate::stream`]) and nothing else. The
//! other bus answers with one frame. If it accepts, it sends nothing else either: the next byte
//! comes from one of the services. So no decrypted bytes are left over that would have to travel
//! with the descriptor.
//!
//! A *link* is a session that the two buses keep for themselves, for [`LinkMessage`]s. Nodes before
//! release 0.3 refuse the request for one.

use crate::bus::BusError;
use crate::cluster::NodeKey;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The longest frame of this conversation, in bytes.
pub const MESH_FRAME_BYTES_MAX: usize = 1_024;
/// The longest frame on a link, in bytes. The largest [`View`] fits.
pub const LINK_FRAME_BYTES_MAX: usize = 16 * 1_024;

/// Marker of this conversation.
pub enum Mesh {}

impl Conversation for Mesh {
    type Call = OpenRemote;
    type Answer = Result<(), BusError>;
    const NAME: &'static str = "mesh";
    const NUMBER: u8 = 21;
    const VERSION: u8 = 1;
}

/// The request from the initiating bus. The TLS session identifies its node by key. That node is
/// trusted to name its own services correctly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRemote {
    /// The calling service.
    pub client: String,
    /// The callee.
    pub service: String,
    /// One of the callee's conversations.
    pub conversation: String,
}

impl OpenRemote {
    /// The request for a link.
    pub fn link() -> Self {
        Self {
            client: "bus".into(),
            service: "bus".into(),
            conversation: "link".into(),
        }
    }
}

/// A random value that a node sends before the TLS handshake, so that the receiver knows which
/// request the connection belongs to. It grants nothing: the handshake authenticates both ends.
pub type Ticket = [u8; 16];

/// A message on a link. Both ends may send each of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkMessage {
    /// Asks for a [`LinkMessage::Pong`].
    Ping,
    /// The reply to a ping.
    Pong,
    /// The sender's addresses and links. It replaces the previous one.
    View(View),
    /// Asks the receiver to connect to the sender, present the ticket, and then act as if it had
    /// accepted the connection.
    CallBack(Ticket),
    /// Asks the receiver to splice a connection with this ticket to one from the member `to`.
    Relay {
        /// The ticket that the sender will present.
        ticket: Ticket,
        /// The member that the sender wants to reach.
        to: NodeKey,
    },
    /// The reply to [`LinkMessage::Relay`].
    Relaying {
        /// The ticket of the request.
        ticket: Ticket,
        /// Whether the relaying node has accepted the request and now expects the connection.
        is_accepted: bool,
    },
    /// An encrypted datagram for the receiver's membership service.
    Gossip(Vec<u8>),
    /// Asks the receiver to forward a datagram.
    ForwardGossip {
        /// The member for which it is encrypted.
        to: NodeKey,
        /// The datagram.
        datagram: Vec<u8>,
    },
}

/// The addresses and links of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The addresses of its mesh listener.
    pub addresses: Vec<SocketAddr>,
    /// The members with which it has a link.
    pub neighbours: BTreeMap<NodeKey, Neighbour>,
}

/// The links of a node with one member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbour {
    /// The address at which the node has opened a link to the member.
    pub reached_at: Option<SocketAddr>,
    /// Whether the member has opened a link to the node.
    pub connects_in: bool,
    /// Whether one of the links is old enough for relaying.
    pub is_settled: bool,
    /// The round-trip time in microseconds.
    pub round_trip_us: u32,
    /// The addresses at which the member may accept connections.
    pub addresses: Vec<SocketAddr>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::NODES_MAX;
    use crate::paths::ADDRESSES_MAX;

    #[test]
    fn largest_view_fits_a_frame() {
        let address = SocketAddr::from(([0xffff; 8], u16::MAX));
        let neighbour = Neighbour {
            reached_at: Some(address),
            round_trip_us: u32::MAX,
            addresses: vec![address; ADDRESSES_MAX],
            ..Neighbour::default()
        };
        let keys = (0..NODES_MAX as u8).map(|number| NodeKey([number; 32]));
        let view = LinkMessage::View(View {
            addresses: neighbour.addresses.clone(),
            neighbours: keys.map(|key| (key, neighbour.clone())).collect(),
        });
        let encoded = crate::wire::encode::<Mesh>(&view);
        assert!(encoded.is_ok_and(|bytes| bytes.len() <= LINK_FRAME_BYTES_MAX));
    }
}
