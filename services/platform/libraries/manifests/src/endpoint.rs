//! The address of a listener, with its protocol.

use std::fmt;
use std::net::{AddrParseError, SocketAddr};
use std::str::FromStr;

/// Marks an address as UDP.
pub const UDP_SUFFIX: &str = "/udp";
/// The only listener of the node that is a UDP socket.
pub(crate) const UDP_LISTENER: &str = "http3";

/// An address without its [`UDP_SUFFIX`], and whether it had one.
pub fn split_udp(text: &str) -> (&str, bool) {
    text.strip_suffix(UDP_SUFFIX)
        .map_or((text, false), |address| (address, true))
}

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
        let (address, is_udp) = split_udp(text);
        Ok(Self {
            address: address.parse()?,
            is_udp,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_udp { UDP_SUFFIX } else { "" };
        write!(f, "{}{suffix}", self.address)
    }
}
