//! The conversation of `https` with the services that serve HTTP: client connections after their
//! TLS handshake.

use crate::tls::{SessionKeys, TlsVersion};
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Marker of this conversation.
pub enum Clients {}

impl Conversation for Clients {
    type Call = Handover;
    type Answer = Taken;
    const NAME: &'static str = "clients";
    const NUMBER: u8 = 28;
    const VERSION: u8 = 2;
}

/// One connection. It comes with one descriptor: a stream socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The address of the client.
    pub client: IpAddr,
    /// The TLS session keys. `None` if the kernel handles encryption (kTLS).
    pub keys: Option<SessionKeys>,
    /// The TLS version, for policy conditions. `None` for a function's connection.
    pub tls_version: Option<TlsVersion>,
    /// `None` if the client speaks HTTP/1.1.
    pub http2: Option<Http2Client>,
}

/// What a service must know about a client that speaks HTTP/2.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Http2Client {
    /// The host name by which the connection was routed to this service. A browser also uses the
    /// connection for other hosts of the same certificate.
    pub host: Option<String>,
    /// Whether the client has connected to the TCP port of this node, and not through another node.
    pub is_direct: bool,
}

/// Confirms that the service has taken over a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// If `false`, further clients should get HTTP/1.1, whose idle connections need less memory.
    pub has_room_for_http2: bool,
}

/// Marker of the conversation in which `http3` asks `web` to advertise HTTP/3 (RFC 7838). The
/// request stays in effect until the connection ends.
pub enum AltSvc {}

impl Conversation for AltSvc {
    type Call = ();
    type Answer = ();
    const NAME: &'static str = "alt-svc";
    const NUMBER: u8 = 48;
    const VERSION: u8 = 1;
}
