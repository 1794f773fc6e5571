//! `[cluster]`: cluster membership settings.

use crate::Violation;
use crate::encoding::written_as;
use protocol::token::Token;
use protocol::units::size;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The mesh address of a node that has an invitation and no configured address.
const DEFAULT_MESH: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 3901);

/// Cluster membership settings. Without them, the node runs standalone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Cluster {
    /// The invitation to a cluster, used at the first start until the node is a member.
    pub join: Option<Invitation>,
    /// The address of this node's bus for other nodes (TCP); see [`Cluster::mesh`].
    pub mesh: Option<PeerAddress>,
    /// The gossip address for other nodes (UDP); `None`: the address and port of `mesh`.
    pub gossip: Option<PeerAddress>,
    /// The capacity that the node offers to the cluster; `None`: its whole disk.
    pub capacity: Option<Capacity>,
    /// The number of copies of each block and each shard in a cluster that this node creates;
    /// `None` means one copy, until `trousseau layout copies` changes it.
    pub copies: Option<Copies>,
    /// The rate at which this node's zone may send repairs to other zones; `None`: no fixed limit.
    pub repair_rate: Option<crate::Rate>,
}

/// A token from `trousseau invite`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Invitation(pub Token);
written_as!(String, Invitation);

/// An `ip:port` at which other nodes reach this one: one address of the host or the wildcard
/// address, and a port other than 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct PeerAddress(#[serde(with = "crate::encoding::with_zone")] pub SocketAddr);
written_as!(String, PeerAddress);

/// A size in bytes, written as `500GB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Capacity(pub u64);
written_as!(String, Capacity);

/// A replication factor: 1, 2, 3 or 5.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Copies(pub u8);
written_as!(i64, Copies);

impl Cluster {
    /// The mesh address; `None` for a standalone node.
    pub fn mesh(&self) -> Option<SocketAddr> {
        let default = self.join.as_ref().map(|_| DEFAULT_MESH);
        self.mesh.map(|PeerAddress(at)| at).or(default)
    }

    /// The gossip address; `None` for a standalone node.
    pub fn gossip(&self) -> Option<SocketAddr> {
        let mesh = self.mesh()?;
        Some(self.gossip.map_or(mesh, |PeerAddress(at)| at))
    }

    pub(crate) fn overridden_by(self, overrides: Self) -> Self {
        Self {
            join: overrides.join.or(self.join),
            mesh: overrides.mesh.or(self.mesh),
            gossip: overrides.gossip.or(self.gossip),
            capacity: overrides.capacity.or(self.capacity),
            copies: overrides.copies.or(self.copies),
            repair_rate: overrides.repair_rate.or(self.repair_rate),
        }
    }

    pub(crate) fn validation_error(&self) -> Option<Violation> {
        if self.join.is_some() && self.copies.is_some() {
            let message = "copies applies only to a new cluster; use `trousseau layout copies N` in the cluster that this node joins";
            return Some(("cluster", "copies", message.into()));
        }
        let message = "gossip needs the address of this node: set --mesh ADDRESS:PORT, or `mesh` in [cluster]";
        let lacks_mesh = self.gossip.is_some() && self.mesh().is_none();
        lacks_mesh.then(|| ("cluster", "gossip", message.into()))
    }
}

impl TryFrom<i64> for Copies {
    type Error = String;

    fn try_from(count: i64) -> Result<Self, String> {
        match u8::try_from(count) {
            Ok(count @ (1 | 2 | 3 | 5)) => Ok(Self(count)),
            _ => Err(format!("{count} copies: expected 1, 2, 3 or 5")),
        }
    }
}

impl TryFrom<String> for Copies {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let count: i64 = text
            .parse()
            .map_err(|_| format!("{text:?} copies: expected 1, 2, 3 or 5"))?;
        Self::try_from(count)
    }
}

impl TryFrom<String> for Invitation {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let token = text.parse::<Token>();
        token.map(Self).map_err(|error| error.to_string())
    }
}

impl TryFrom<String> for PeerAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let address = text.parse::<SocketAddr>().ok();
        address.filter(|at| !at.ip().is_multicast() && at.port() != 0).map(Self).ok_or_else(|| {
            format!(
                "{text:?} is not an address that other nodes can reach, such as 192.168.1.20:3901, or [::]:3901 for all addresses"
            )
        })
    }
}

impl TryFrom<String> for Capacity {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        size(&text).map(Self)
    }
}
