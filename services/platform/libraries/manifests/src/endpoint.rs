//! The address of a listener, with its protocol.

use std::fmt;
use std::net::{AddrParseError, SocketAddr};
use std::str::FromStr;

const UDP_SUFFIX: &str = "/udp";
/// The only listener of the node that is a UDP socket.
pub(crate) const UDP_LISTENER: &str = "http3";

/// `IP:PORT`, or `IP:PORT/udp`.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Endpoint {
    /// An address of the host.
    pub address: SocketAddr,
    /// UDP instead of TCP.
    pub is_udp: bool,
}

impl Endpoint {
    /// The endpoint of the node's listener that manifests call `name`.
    pub fn of_listener(name: &str, address: SocketAddr) -> Self {
        let is_udp = name == UDP_LISTENER;
        Self { address, is_udp }
    }
}

impl FromStr for Endpoint {
    type Err = AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let udp = text.strip_suffix(UDP_SUFFIX);
        Ok(Self {
            address: udp.unwrap_or(text).parse()?,
            is_udp: udp.is_some(),
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_udp { UDP_SUFFIX } else { "" };
        write!(f, "{}{suffix}", self.address)
    }
}
