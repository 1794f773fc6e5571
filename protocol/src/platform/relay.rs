//! The conversation of the bus with the relay. The bus hands over its own connections if the kernel
//! has no TLS support (kTLS), and connections between two other nodes.
//!
//! There are no replies, so the bus does not wait for the relay.

use crate::bus::REASON_BYTES_MAX;
use crate::tls::SessionKeys;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The maximum number of connections that the relay carries at a time, counted separately for
/// inbound and outbound connections.
pub const RELAYED_MAX: usize = 1_024;
/// The longest [`RelayRequest::about`], in bytes.
pub const ABOUT_BYTES_MAX: usize = REASON_BYTES_MAX;

/// Marker of this conversation.
pub enum Relay {}

impl Conversation for Relay {
    type Call = RelayRequest;
    type Answer = ();
    const NAME: &'static str = "relay";
    const NUMBER: u8 = 27;
    const VERSION: u8 = 2;
}

/// One connection. It comes with two descriptors. The relay copies bytes between them in both
/// directions until both have ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayRequest {
    /// With keys, the descriptors are the TCP socket to another node, and one end of a stream
    /// socket pair whose other end belongs to a service. Without keys, they are the TCP sockets of
    /// two other nodes, and the bytes are copied unchanged.
    pub keys: Option<SessionKeys>,
    /// The description of the connection for the log. At most [`ABOUT_BYTES_MAX`] bytes.
    pub about: String,
}
