//! The conversation in which an installed server reaches the cluster's OpenID Connect provider
//! through `https` on its own node. Both calls are safe to repeat.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The maximum number of connections that one server has open. Further ones wait.
pub const CONNECTIONS_MAX: usize = 64;

/// Marker of this conversation.
pub enum Issuer {}

impl Conversation for Issuer {
    type Call = IssuerCall;
    /// The error is a message for the log.
    type Answer = Result<String, String>;
    const NAME: &'static str = "issuer";
    const NUMBER: u8 = 83;
    const VERSION: u8 = 1;
}

/// A call from a server's init.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IssuerCall {
    /// Returns no text, and a non-blocking stream socket on which the issuer expects a TLS client.
    Connect,
    /// Returns the private CAs that may have signed the issuer's certificate, in PEM.
    Authorities,
}
