//! The protocol of `portmap`: port forwarding from the home router to this node.

use crate::message;
use crate::message::Message;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Marker of this conversation.
pub enum Ports {}

impl Conversation for Ports {
    type Call = ListPorts;
    /// Empty until the first request to the router has completed.
    type Answer = Vec<PortMapping>;
    const NAME: &'static str = "ports";
    const NUMBER: u8 = 30;
    const VERSION: u8 = 1;
    const SCOPES: &'static [&'static str] = &[MAPPINGS];
    fn is_in_scope(scope: &str, call: &ListPorts) -> bool {
        scope == MAPPINGS
            && matches!(
                call,
                ListPorts::Last | ListPorts::Mesh | ListPorts::Replicated
            )
    }
}

/// The scope of the calls that send nothing to the router.
pub const MAPPINGS: &str = "mappings";

/// Asks for the HTTPS port mappings, or for the optional mesh port mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListPorts {
    /// Returns the router's last response.
    Last,
    /// Queries the router again first.
    Fresh,
    /// Returns the router's last response for the TCP port of the mesh.
    Mesh,
    /// The last result for each listener of a replicated application.
    Replicated,
    /// Closes the ports that any node can serve for half a minute, so that clients try another
    /// address, or another node behind the same router takes them. Returns the same as `Last`.
    Release,
}

/// One port that the node wants forwarded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortMapping {
    /// The external port on the router.
    pub port: u16,
    /// Otherwise it is a TCP port.
    pub is_udp: bool,
    /// The router's external address, if it has reported one, even if the port is not open. For a
    /// port in its IPv6 firewall: the address of this host.
    pub public: Option<IpAddr>,
    /// `None`: the port is open.
    pub problem: Option<PortProblem>,
    /// The router lost the port mapping within the last hour, and it has been restored.
    pub was_forgotten: bool,
}

impl PortMapping {
    /// The port for which the nodes behind one router compete.
    pub fn external(&self) -> ExternalPort {
        match self.is_udp {
            true => ExternalPort::Udp(self.port),
            false => ExternalPort::Tcp(self.port),
        }
    }
}

/// A port of a router. The first port of a range stands for the whole range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ExternalPort {
    /// A TCP port.
    Tcp(u16),
    /// A UDP port.
    Udp(u16),
}

/// Why a port is unreachable from the internet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PortProblem {
    /// This host has no router with a private address.
    #[error("no router found for port forwarding")]
    NoRouter,
    /// The router responds to none of the protocols.
    #[error("the router does not respond to PCP, NAT-PMP or UPnP")]
    Silent,
    /// The port is forwarded to another device.
    #[error("the router forwards it to another device")]
    Taken,
    /// The router has no public address: it is behind another router, or the provider uses
    /// carrier-grade NAT.
    #[error("the router has no public address")]
    SharedAddress,
    /// What the router did, phrased to follow "the router".
    #[error("the router {0}")]
    Refused(String),
    /// The router forwards only ports from 1024 up.
    #[error("the router forbids ports below 1024")]
    LowPort,
    /// See [`ListPorts::Release`].
    #[error("this node has closed it, because its services are down")]
    Released,
}

impl PortProblem {
    /// The text, with its code if it has one.
    pub fn message(&self) -> Message {
        match self {
            Self::NoRouter => message!("no-router" => self),
            Self::Silent => message!("router-silent" => self),
            Self::Taken => message!("router-port-taken" => self),
            Self::SharedAddress => message!("router-shared-address" => self),
            Self::LowPort => message!("router-low-port" => self),
            Self::Released => message!("port-released" => self),
            _ => self.to_string().into(),
        }
    }
}
