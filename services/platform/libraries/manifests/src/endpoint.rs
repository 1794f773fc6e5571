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

/// An [`Endpoint`], or consecutive ports of one address: `IP:FIRST-LAST[/udp]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct EndpointRange {
    /// The endpoint with the lowest port.
    pub first: Endpoint,
    /// The number of ports, at least 1.
    pub count: u16,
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

impl EndpointRange {
    /// Its endpoints, in ascending order.
    pub fn endpoints(self) -> impl Iterator<Item = Endpoint> {
        let ports = (self.first.address.port()..=u16::MAX).take(self.count.into());
        ports.map(move |port| {
            let mut endpoint = self.first;
            endpoint.address.set_port(port);
            endpoint
        })
    }

    /// Whether `endpoint` is one of its endpoints.
    pub fn contains(self, endpoint: Endpoint) -> bool {
        let (first, other) = (self.first.address, endpoint.address);
        let offset = other.port().checked_sub(first.port());
        (first.ip(), self.first.is_udp) == (other.ip(), endpoint.is_udp)
            && offset.is_some_and(|offset| offset < self.count)
    }

    /// Whether the two ranges have an endpoint in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }
}

impl FromStr for EndpointRange {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (text, is_udp) = split_udp(text);
        let (first, last) = text.split_once('-').unzip();
        let address: SocketAddr = first.unwrap_or(text).parse().map_err(drop)?;
        let last = last.map_or(Ok(address.port()), str::parse).map_err(drop)?;
        let further = last.checked_sub(address.port()).ok_or(())?;
        Ok(Self {
            first: Endpoint { address, is_udp },
            count: further.checked_add(1).ok_or(())?,
        })
    }
}

impl fmt::Display for EndpointRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { address, is_udp } = self.first;
        write!(f, "{address}")?;
        if self.count > 1 {
            write!(f, "-{}", address.port().saturating_add(self.count - 1))?;
        }
        f.write_str(if is_udp { UDP_SUFFIX } else { "" })
    }
}
