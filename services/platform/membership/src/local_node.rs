//! The description of this node, and the list of members.

use crate::gossip::Gossip;
use foca::State;
use protocol::cluster::{GossipKey, NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::membership::{MEMBERS_MAX, Member, MemberState};
use std::net::{IpAddr, SocketAddr};

/// This node, as its operator has configured it.
pub(crate) struct LocalNode {
    pub(crate) key: NodeKey,
    pub(crate) gossip_key: GossipKey,
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) capacity_bytes: u64,
    /// The gossip and bus addresses to advertise, if they differ from the bound ones.
    pub(crate) advertised: (Option<SocketAddr>, Option<SocketAddr>),
    /// The bound gossip and bus addresses, once the bus has reported them.
    pub(crate) bound: (Option<SocketAddr>, Option<SocketAddr>),
}

impl LocalNode {
    /// The gossip and bus addresses to advertise. `own` is the address of this host that replaces
    /// a wildcard address.
    pub(crate) fn reachable_at(
        &self,
        own: Option<IpAddr>,
    ) -> (Option<SocketAddr>, Option<SocketAddr>) {
        let resolve = |advertised: Option<SocketAddr>, bound: Option<SocketAddr>| {
            let bound = bound?;
            let ip = Some(bound.ip()).filter(|ip| !ip.is_unspecified()).or(own);
            advertised.or(ip.map(|ip| (ip, bound.port()).into()))
        };
        (
            resolve(self.advertised.0, self.bound.0),
            resolve(self.advertised.1, self.bound.1),
        )
    }

    /// The bound mesh and gossip addresses, if the operator has configured no address for this
    /// node.
    pub(crate) fn wildcard(&self) -> Option<(SocketAddr, SocketAddr)> {
        let bound = self.bound.1.zip(self.bound.0);
        bound.filter(|(mesh, _)| mesh.ip().is_unspecified() && self.advertised.1.is_none())
    }

    /// This node's entry for the roster; `None` until its addresses are known.
    pub(crate) fn entry(&self, gossip: &Gossip) -> Option<NodeEntry> {
        let id = gossip.own();
        Some(NodeEntry {
            key: self.key,
            gossip_key: self.gossip_key,
            name: self.name.clone(),
            zone: self.zone.clone(),
            capacity_bytes: self.capacity_bytes,
            mesh: address_or(id.mesh, ""),
            gossip: id.gossip?.to_string(),
            standing: NodeStatus::Member,
        })
    }

    fn member(&self, gossip: &Gossip) -> Member {
        let id = gossip.own();
        Member {
            key: self.key,
            name: self.name.clone(),
            zone: self.zone.clone(),
            address: address_or(id.gossip, ""),
            mesh: address_or(id.mesh, ""),
            capacity_bytes: self.capacity_bytes,
            state: MemberState::Alive,
            incarnation: 0,
            version: id.version.clone(),
            services: id.services.clone(),
        }
    }

    /// All nodes in the roster, this node first (described from local state).
    pub(crate) fn members(&self, roster: Option<&Roster>, gossip: &Gossip) -> Vec<Member> {
        let nodes = roster.map_or(&[][..], |roster| &roster.nodes);
        let mut own = self.member(gossip);
        let entry = nodes.iter().find(|node| node.key == self.key);
        if entry.is_some_and(|entry| entry.standing != NodeStatus::Member) {
            own.state = MemberState::Left;
        }
        let others = nodes.iter().filter(|node| node.key != self.key);
        std::iter::once(own)
            .chain(others.map(|node| describe(node, gossip)))
            .take(MEMBERS_MAX)
            .collect()
    }
}

/// Returns the roster with the addresses of responsive members updated from gossip.
pub(crate) fn with_addresses(roster: &Roster, gossip: &Gossip) -> Roster {
    let mut roster = roster.clone();
    for node in &mut roster.nodes {
        if let Some((id, State::Alive | State::Suspect, _)) = gossip.state_of(&node.key) {
            for (entry, gossiped) in [(&mut node.gossip, id.gossip), (&mut node.mesh, id.mesh)] {
                if let Some(address) = gossiped {
                    *entry = address.to_string();
                }
            }
        }
    }
    roster
}

fn describe(node: &NodeEntry, gossip: &Gossip) -> Member {
    let gossiped = gossip.state_of(&node.key);
    let state = match (node.standing, &gossiped) {
        (NodeStatus::Left | NodeStatus::Revoked, _) => MemberState::Left,
        (NodeStatus::Member, Some((_, State::Alive, _))) => MemberState::Alive,
        (NodeStatus::Member, Some((_, State::Suspect, _))) => MemberState::Suspect,
        (NodeStatus::Member, Some((_, State::Down, _)) | None) => MemberState::Gone,
    };
    let gossiped = gossiped.filter(|_| state != MemberState::Left);
    let id = gossiped.map(|(id, ..)| id);
    Member {
        key: node.key,
        name: node.name.clone(),
        zone: node.zone.clone(),
        address: address_or(id.and_then(|id| id.gossip), &node.gossip),
        mesh: address_or(id.and_then(|id| id.mesh), &node.mesh),
        capacity_bytes: node.capacity_bytes,
        state,
        incarnation: gossiped.map_or(0, |(.., incarnation)| incarnation),
        version: id.map(|id| id.version.clone()).unwrap_or_default(),
        services: id.map(|id| id.services.clone()).unwrap_or_default(),
    }
}

fn address_or(address: Option<SocketAddr>, default: &str) -> String {
    address.map_or_else(|| default.to_owned(), |address| address.to_string())
}
