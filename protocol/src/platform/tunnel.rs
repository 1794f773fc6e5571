//! Carries TCP connections and UDP packets to a replicated application from the nodes that do not run it.
//!
//! Many streams share one connection between two nodes, so a new client costs one round trip and no
//! handshake. Each stream has at most one read and one write in progress, which bounds the memory.
//! No call may be repeated. All streams end with their connection.

use crate::stream::FRAME_BYTES_MAX;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// Marker of this conversation.
pub enum Tunnel {}

impl Conversation for Tunnel {
    type Call = TunnelCall;
    type Answer = TunnelAnswer;
    const NAME: &'static str = "tunnel";
    const NUMBER: u8 = 43;
    const VERSION: u8 = 1;
    const BYTES_MAX: usize = FRAME_BYTES_MAX;
}

/// The origin of a connection to an installed server.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Client {
    /// `--listen`.
    At(IpAddr),
    /// `--site`.
    Web,
    /// `--use`.
    Server,
}

/// A call to the node that runs the application.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TunnelCall {
    /// Connects to a port of the application → [`TunnelAnswer::Opened`].
    Open {
        /// Determines the source address that the application sees.
        client: Client,
        /// Its main port, or the target of one of its listeners.
        port: u16,
    },
    /// Waits for bytes of this stream → [`TunnelAnswer::Bytes`].
    Read(u64),
    /// Writes to this stream → [`TunnelAnswer::Done`]. An empty write shuts down the sending
    /// direction.
    Write(u64, #[serde(with = "crate::bytes")] Vec<u8>),
    /// Closes this stream → [`TunnelAnswer::Done`].
    Close(u64),
    /// As [`TunnelCall::Open`], for one client of a UDP listener. Each read and write carries whole
    /// packets, each prefixed with its length (16 bits, little-endian).
    OpenUdp {
        /// The client's address.
        client: SocketAddr,
        /// The target of one of the application's listeners.
        port: u16,
    },
    /// As [`TunnelCall::Open`], for a port of one container. Release 0.3 runs no application that needs it.
    OpenContainer {
        /// Determines the source address that the container sees.
        client: Client,
        /// The container's name.
        container: String,
        /// The target of a listener or a site, or the main port.
        port: u16,
    },
    /// As [`TunnelCall::OpenUdp`], for a port of one container.
    OpenContainerUdp {
        /// The client's address.
        client: SocketAddr,
        /// The container's name.
        container: String,
        /// The target of a listener.
        port: u16,
    },
}

/// The answer to a [`TunnelCall`].
#[derive(Debug, Serialize, Deserialize)]
pub enum TunnelAnswer {
    /// The number of the new stream.
    Opened(u64),
    /// Empty at the end of the stream.
    Bytes(#[serde(with = "crate::bytes")] Vec<u8>),
    /// Done, without a result.
    Done,
    /// The application does not listen, or the stream is broken.
    Failed,
}
