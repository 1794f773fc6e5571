//! How a node reaches the other members. The bus finds the paths, and reports them to membership.

use crate::cluster::NodeKey;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The maximum number of addresses that a node keeps for each member.
pub const ADDRESSES_MAX: usize = 6;

/// The addresses at which each member may accept connections.
pub type AddressBook = BTreeMap<NodeKey, Vec<SocketAddr>>;

/// A node, and an address at which its bus accepts connections.
pub type Contact = (NodeKey, SocketAddr);

/// How a connection to a member is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Path {
    /// This node connects to the member at this address.
    Direct(SocketAddr),
    /// The member connects to this node on request.
    Reverse,
    /// Both connect to this third member, which forwards the encrypted bytes.
    Relayed(NodeKey),
}

/// The best path to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The path.
    pub path: Path,
    /// Its round-trip time in microseconds.
    pub round_trip_us: u32,
}

/// A zone that is the only relay between two members in other zones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnlyRelay {
    /// The zone that relays.
    pub zone: String,
    /// The names of the two members.
    pub between: [String; 2],
}

/// The paths of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paths {
    /// The node's own addresses, the preferred one first.
    pub own: Vec<SocketAddr>,
    /// The members to which there is a path. Nodes before release 0.3 are never listed.
    pub routes: BTreeMap<NodeKey, Route>,
    /// The public addresses at which members, including this one, are currently reachable.
    pub reachable: Vec<Contact>,
    /// Set if the connectivity of the cluster depends on one zone.
    pub only_relay: Option<OnlyRelay>,
    /// The remote IP addresses of the links, inbound and outbound.
    pub connected: BTreeSet<IpAddr>,
    /// The known addresses of the other members.
    pub addresses: AddressBook,
}
