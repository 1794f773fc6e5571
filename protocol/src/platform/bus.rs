//! The bus connects services by name. It checks the grant, makes the connection, hands out both
//! ends and is not involved afterwards.
//!
//! There are three conversations. In [`Supply`] the orchestrator gets the descriptors that a
//! manifest declares. In [`Connect`] a running service gets connections by name. In [`Door`] a
//! server gets its new connections.

use crate::cluster::NodeKey;
use crate::health::Sealing;
use crate::message;
use crate::message::Message;
use crate::tls::SessionKeys;
use crate::wire::{self, Conversation, DecodeError};
use serde::{Deserialize, Serialize};

/// The longest name of a service or a conversation, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The maximum number of open connections of one client. The bus refuses the next one with
/// [`BusError::Quota`].
pub const CONNECTIONS_MAX: usize = 64;
/// How long the bus waits for a restarting server, in milliseconds. Then it answers
/// [`BusError::Unavailable`].
pub const RESTART_TIMEOUT_MS: u64 = 10_000;
/// The timeout for a connection to another node, in milliseconds: TCP, the handshake and the answer
/// of the other bus.
pub const REMOTE_TIMEOUT_MS: u64 = 10_000;
/// The longest reason in an error, in bytes.
pub const REASON_BYTES_MAX: usize = 256;

/// The conversation between the orchestrator and the bus.
pub enum Supply {}

impl Conversation for Supply {
    type Call = SupplyCall;
    type Answer = Result<SupplyAnswer, BusError>;
    const NAME: &'static str = "supply";
    const NUMBER: u8 = 2;
    const VERSION: u8 = 2;
}

/// A call from the orchestrator to the bus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupplyCall {
    /// Creates all descriptors that the manifest of `service` declares and the bus provides
    /// (listeners, its door, its restricted bus channel) for a new process. Closes the previous
    /// process's connections. Harmless to repeat. If the bus dies half-way, the orchestrator sees a
    /// hang-up and is restarted with it.
    Pack {
        /// A service in the manifests.
        service: String,
    },
    /// Closes every connection of `service`, as client and as server (shutdown(2) on the duplicates
    /// that the bus keeps). The service may connect again if its manifest allows it. To prevent
    /// that, the caller must terminate the process.
    Revoke {
        /// A service in the manifests.
        service: String,
    },
    /// The locations of the placed services that run on other nodes → [`SupplyAnswer::Updated`].
    /// Replaces the whole earlier list, so it is harmless to repeat. A restarted bus or
    /// orchestrator starts with an empty list.
    Elsewhere {
        /// Each service with the names of its nodes in the roster: at most
        /// [`PLACED_MAX`](crate::schedule::PLACED_MAX) services. The bus ignores a service whose
        /// manifest has no placement.
        services: Vec<(String, Vec<String>)>,
    },
}

/// The bus's answer to the orchestrator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupplyAnswer {
    /// The grants' names, one descriptor each, in order.
    Packed(Vec<String>),
    /// The number of connections that were closed.
    Revoked(u32),
    /// The new list is in effect.
    Updated,
}

/// The conversation between a service and the bus, on the restricted channel that the service was
/// given. The bus identifies the service by the channel, never by the content of a message.
pub enum Connect {}

impl Conversation for Connect {
    type Call = ConnectCall;
    type Answer = Result<ConnectAnswer, BusError>;
    const NAME: &'static str = "connect";
    const NUMBER: u8 = 3;
    const VERSION: u8 = 6;
}

/// A call from a running service to the bus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectCall {
    /// A connection to `service` for `conversation`: one descriptor, a connected `SOCK_SEQPACKET`
    /// end. Refused unless the caller's manifest declares the call and the callee's manifest serves
    /// it. Waits up to [`RESTART_TIMEOUT_MS`] while the callee restarts.
    ///
    /// If the callee is placed on other nodes only, the bus connects to one of them, as for
    /// [`ConnectCall::OpenOn`], and answers [`ConnectAnswer::OpenedAcross`]. It also follows a
    /// callee that moves during the call. The last attempt may then take [`REMOTE_TIMEOUT_MS`]
    /// longer, and the error reports the result of that attempt.
    Open {
        /// The callee's name.
        service: String,
        /// The conversation's name.
        conversation: String,
    },
    /// The listener that the caller's manifest grants under this name: one descriptor. Daemons need
    /// this call, because `init` starts them without asking the bus for their descriptors. A daemon
    /// repeats the call after each start. Refused if the manifest has no such listener or the node
    /// does not listen there.
    Listen {
        /// The grant's name, or one port of its range as `IP:PORT[/udp]`.
        name: String,
    },
    /// A TCP connection to an address outside the node: one non-blocking descriptor, which may
    /// still be connecting (connect(2), EINPROGRESS: it becomes writable when the attempt has
    /// ended, and SO_ERROR has the result). Refused unless the caller's manifest may dial this kind
    /// of address. `Unknown` if the operator has not configured the name. `System` if connect(2)
    /// fails at once (no route). If the operator has configured a host name, the bus asks the
    /// resolver for its addresses first; `Unreachable` if there is none.
    ///
    /// For a UDP peer, such as a name server, the descriptor is a non-blocking packet socket. The
    /// bus forwards each packet as one datagram, and sends an empty one if the peer is unreachable.
    Dial {
        /// The kind of address in the manifest: `webhook` or `nameserver`.
        kind: String,
        /// The operator's name for the address.
        name: String,
    },
    /// A connection to `service` on another node ([`ConnectAnswer::OpenedAcross`]): one descriptor,
    /// a non-blocking byte stream for frames. The bytes are encrypted in transit. Refused unless
    /// the caller's manifest allows the call across nodes and the callee's manifest on the other
    /// node serves it across nodes. `NoSuchNode` if the roster has no such member. `Unreachable` if
    /// there is no connection within [`REMOTE_TIMEOUT_MS`]. The bus closes the connection when
    /// either node stops being a member. If `node` is this node and the service is built in, this
    /// behaves like [`ConnectCall::Open`].
    OpenOn {
        /// The node's name in the roster.
        node: String,
        /// The callee's name.
        service: String,
        /// The conversation's name.
        conversation: String,
    },
    /// Fails unless the node holds all ports of a guest's listener → [`ConnectAnswer::Listening`]. For
    /// built-in services only.
    CheckListener {
        /// As in the guest's manifest.
        address: String,
    },
}

/// The bus's answer to a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectAnswer {
    /// Comes with one descriptor: a packet socket to a service of this node, a listener, or a
    /// dialled connection. To end a connection, the service closes the descriptor. A dialled
    /// connection must be shut down first (shutdown(2), both directions), because the bus holds a
    /// duplicate of the same end.
    Opened,
    /// Comes with one descriptor: a byte stream for frames ([`crate::stream`]) to a service of
    /// another node, which cannot carry descriptors. The value names the component that encrypts
    /// its bytes. The service must call shutdown(2) before closing the stream, as with a dialled
    /// connection.
    OpenedAcross(Sealing),
    /// Like [`ConnectAnswer::OpenedAcross`], but the descriptor is the TCP socket, and the service
    /// handles its TLS records. Only for a service with `session_keys` in its manifest, on a kernel
    /// without TLS support.
    OpenedWithKeys(SessionKeys),
    /// Like [`ConnectAnswer::Opened`], for a built-in service that has dialled a UDP peer. The
    /// value is the source address of its datagrams.
    OpenedFrom(std::net::SocketAddr),
    /// Comes without a descriptor.
    Listening,
}

/// The conversation between the bus and a server. Each message announces a new, authorized
/// connection and comes with one descriptor. There are no replies.
pub enum Door {}

impl Conversation for Door {
    type Call = Accept;
    type Answer = ();
    const NAME: &'static str = "door";
    const NUMBER: u8 = 4;
    const VERSION: u8 = 2;
}

impl Door {
    /// Decodes a message of the bus. The keys follow the [`Accept`] in the same cases as in
    /// [`ConnectAnswer::OpenedWithKeys`].
    pub fn decode(bytes: &[u8]) -> Result<(Accept, Option<SessionKeys>), DecodeError> {
        match wire::decode::<Self, (Accept, SessionKeys)>(bytes) {
            Ok((accept, keys)) => Ok((accept, Some(keys))),
            Err(_) => Ok((wire::decode::<Self, Accept>(bytes)?, None)),
        }
    }
}

/// A new connection for a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accept {
    /// The name of the client in its manifest.
    pub client: String,
    /// The conversation or scope that the client was granted.
    pub conversation: String,
    /// Where the client runs. For a client on another node, the descriptor is a byte stream
    /// ([`crate::stream`]), not a packet socket.
    pub origin: Origin,
}

/// Where a client runs, as the bus has verified it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// On this node.
    Here,
    /// On another member of the cluster.
    Member {
        /// Its name in the roster.
        name: String,
        /// Its key.
        key: NodeKey,
    },
    /// On a node that is not a member. It has proven possession of its key, and nothing else is
    /// known about it.
    Stranger {
        /// Its key.
        key: NodeKey,
    },
}

/// Why the bus returns no descriptor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BusError {
    /// The manifests do not allow it.
    #[error("denied by the manifests")]
    Denied,
    /// No such service or conversation.
    #[error("no such service or conversation")]
    Unknown,
    /// The server did not restart within [`RESTART_TIMEOUT_MS`]. The caller may retry later.
    #[error("the service is not running")]
    Unavailable,
    /// The caller has [`CONNECTIONS_MAX`] open connections.
    #[error("too many connections (limit {CONNECTIONS_MAX})")]
    Quota,
    /// The kernel refused, for lack of descriptors or memory: the errno.
    #[error("the bus could not create a descriptor (errno {0})")]
    System(i32),
    /// The roster has no member of this name.
    #[error("no such node in the cluster")]
    NoSuchNode,
    /// The connection to the node failed: the reason, at most [`REASON_BYTES_MAX`] bytes. The
    /// caller may retry later.
    #[error("the node is unreachable: {0}")]
    Unreachable(String),
    /// The other node's roster does not list this node yet. This node may have joined a moment ago.
    /// The caller may retry later.
    #[error("the other node does not know this node yet")]
    UnknownToPeer,
    /// The listen address in the service's manifest is unusable: the reason.
    #[error("{0}")]
    NoListener(String),
}

impl BusError {
    /// The text, with its code if it has one.
    pub fn message(&self) -> Message {
        match self {
            Self::Denied => message!("bus-denied" => self),
            Self::Unavailable => message!("service-not-running" => self),
            Self::Unreachable(why) => message!("node-unreachable" => self, why),
            Self::UnknownToPeer => message!("unknown-to-peer" => self),
            _ => self.to_string().into(),
        }
    }
}
