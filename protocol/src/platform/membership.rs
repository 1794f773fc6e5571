//! The conversation with the membership service. The bus gives it a UDP descriptor and gets the
//! trusted keys. Metadata gives it the roster. Services with a grant get the list of members.
//!
//! Like every server, membership gets a `door`, which delivers its connections
//! ([`crate::bus::Accept`] names the client). The bus opens one connection itself, in the scope
//! [`scope::LINES`]. After a restart of the bus, `init` may `Attach` a new `door`.

use crate::cluster::{NODES_MAX, NodeEntry, NodeKey, Roster};
use crate::paths::{AddressBook, Contact, Paths};
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The maximum number of members in an answer.
pub const MEMBERS_MAX: usize = NODES_MAX;
/// The maximum length of a version string, in bytes.
pub const VERSION_BYTES_MAX: usize = 16;
/// The longest list of a node's services, in bytes. Services that do not fit are left out.
pub const SERVICES_BYTES_MAX: usize = 96;

/// Marker of this conversation.
pub enum Membership {}

impl Conversation for Membership {
    type Call = MembershipCall;
    type Answer = MembershipAnswer;
    const NAME: &'static str = "membership";
    const NUMBER: u8 = 5;
    const VERSION: u8 = 2;
    const SCOPES: &'static [&'static str] = &[scope::MEMBERS, scope::ROSTER, scope::LINES];
    fn is_in_scope(scope: &str, call: &MembershipCall) -> bool {
        let scopes: &[&str] = match call {
            MembershipCall::Members => &[scope::MEMBERS, scope::ROSTER],
            MembershipCall::Paths | MembershipCall::Unconfirmed { .. } => &[scope::MEMBERS],
            MembershipCall::Own
            | MembershipCall::Learn { .. }
            | MembershipCall::Exclude { .. }
            | MembershipCall::Contact { .. } => &[scope::ROSTER],
            MembershipCall::Roster { .. } => &[scope::ROSTER, scope::LINES],
            MembershipCall::Use { .. }
            | MembershipCall::Join
            | MembershipCall::SetPaths(_)
            | MembershipCall::Datagram(_)
            | MembershipCall::Addresses => &[scope::LINES],
        };
        scopes.contains(&scope)
    }
}

/// The scopes of membership.
pub mod scope {
    /// The list of members.
    pub const MEMBERS: &str = "members";
    /// The roster, which metadata provides.
    pub const ROSTER: &str = "roster";
    /// Descriptors for gossip and joining, and the trusted keys, for the bus.
    pub const LINES: &str = "lines";
}

/// A call to membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipCall {
    /// From the bus, whenever the bus or membership has started: replaces the gossip socket with
    /// the bound, non-blocking UDP socket that is attached to this call. Harmless to repeat.
    Use {
        /// The address of the descriptor, as other nodes can reach it: `ip:port`.
        address: String,
        /// The address at which the bus accepts connections of other buses. Empty if there is none.
        mesh: String,
    },
    /// All known members, this node first. No side effect.
    Members,
    /// From the bus: the roster with the trusted keys, if it is newer than `newer_than`. No side
    /// effect.
    Roster {
        /// The version that the caller has; 0 for none.
        newer_than: u64,
    },
    /// From the bus, after [`MembershipAnswer::JoinRequired`]. Comes with one descriptor: a byte
    /// stream to the requested node, whose key the bus has verified, for
    /// [`crate::cluster::Admission`].
    Join,
    /// From metadata: this node's own entry, for the roster. `Refused` until the bus has provided
    /// the addresses; the caller may then retry.
    Own,
    /// From metadata: the roster as committed in shard 0. Persisted before the reply. An older
    /// version is ignored, and another cluster's roster is `Refused`. Harmless to repeat.
    Learn {
        /// The whole roster.
        roster: Roster,
    },
    /// From metadata, in a disaster recovery: revokes nodes in the stored roster before shard 0 can
    /// commit that. The version is unchanged, and no later roster readmits them. Persisted before
    /// the reply. `Refused` for this node's own key. Harmless to repeat.
    Exclude {
        /// The keys of the nodes.
        keys: Vec<NodeKey>,
    },
    /// From metadata: sends a member one announcement at this address. If the member is there, both
    /// nodes learn each other's addresses. `Refused` for a non-member. Harmless to repeat.
    Contact {
        /// The key of the member.
        key: NodeKey,
        /// `ip:port` of its gossip.
        address: String,
    },
    /// How this node reaches the other members. No side effect.
    Paths,
    /// From the bus, after each change: replaces the paths. Their addresses are persisted.
    SetPaths(Paths),
    /// From the bus: a datagram that has arrived on a link.
    Datagram(Vec<u8>),
    /// From the bus: the persisted addresses of the members. No side effect.
    Addresses,
    /// The members that may not know of a revocation yet, and so might unlock the disk of a revoked
    /// node → [`MembershipAnswer::Members`]. No side effect.
    Unconfirmed {
        /// A node that was just revoked, and that may still be a member in this node's roster.
        also: Option<NodeKey>,
    },
}

/// A response from membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipAnswer {
    /// The descriptor is in use.
    Using,
    /// At most [`MEMBERS_MAX`].
    Members(Vec<Member>),
    /// The response to [`MembershipCall::Roster`]; `None` if the caller has the newest roster. The
    /// roster carries the newest addresses that this node knows, so membership returns the same
    /// version again when an address has changed.
    Roster(Option<Roster>),
    /// The response to [`MembershipCall::Roster`] on a node that is in no cluster yet: the bus must
    /// connect to one of these nodes as a non-member, and return the stream with
    /// [`MembershipCall::Join`].
    JoinRequired(Vec<Contact>),
    /// The response to [`MembershipCall::Own`].
    Own(NodeEntry),
    /// The response to calls that return nothing.
    Stored,
    /// The call is missing its descriptor, or has one that it must not have.
    Refused,
    /// The response to [`MembershipCall::Paths`].
    Paths(Paths),
    /// The response to [`MembershipCall::Addresses`].
    Addresses(AddressBook),
    /// Sent to the bus unsolicited: the bus must send this datagram to a member on a link.
    Datagram {
        /// The member.
        to: NodeKey,
        /// The encrypted datagram.
        datagram: Vec<u8>,
    },
}

/// One node, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its identity.
    pub key: NodeKey,
    /// The node's name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// `ip:port` of its gossip; empty if unknown.
    pub address: String,
    /// `ip:port` at which its bus accepts connections of other buses; empty if there is none.
    pub mesh: String,
    /// Its capacity for blocks in bytes.
    pub capacity_bytes: u64,
    /// Its state in the failure detector.
    pub state: MemberState,
    /// The incarnation number, with which a node refutes a suspicion.
    pub incarnation: u16,
    /// The version of its program; at most [`VERSION_BYTES_MAX`] bytes, empty if unknown.
    pub version: String,
    /// The services that it runs, separated by spaces; at most [`SERVICES_BYTES_MAX`] bytes.
    pub services: String,
}

/// A member's state in SWIM's terms (Das, Gupta, Motivala 2002).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// It responds.
    Alive,
    /// It does not respond, and will be declared gone unless it refutes the suspicion.
    Suspect,
    /// Declared dead, or not seen since this node's start.
    Gone,
    /// It is no longer a member.
    Left,
}

impl MemberState {
    /// Whether the member counts as running. Most suspects are only slow.
    pub fn is_up(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}
