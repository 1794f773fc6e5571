//! The conversation with `portmap`: the ports that the router of the home leads to
//! this node.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;

/// Marker of this conversation.
pub enum Ports {}

impl Conversation for Ports {
    type Call = ListPorts;
    /// Empty until the first request to the router has ended.
    type Answer = Vec<RouterPort>;
    const NAME: &'static str = "ports";
    const NUMBER: u8 = 30;
    const VERSION: u8 = 1;
}

/// Asks for all ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListPorts {
    /// As the router has answered last.
    Last,
    /// After a new request to the router.
    Fresh,
}

/// One port that the node wants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterPort {
    /// The port of the router.
    pub port: u16,
    /// The router's address on its other side, if it has told one. For a port in its firewall of
    /// IPv6: the address of this host.
    pub public: Option<IpAddr>,
    /// `None`: the port is open.
    pub problem: Option<PortProblem>,
    /// The router has lost the port within the last hour, and has opened it again.
    pub was_forgotten: bool,
}

/// Why nobody in the internet reaches a port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortProblem {
    /// This host has no router with an address of a home.
    NoRouter,
    /// The router answers to none of the protocols.
    Silent,
    /// Another device has the port.
    Taken,
    /// The router has no public address of its own: another router stands in front of it, or the
    /// provider shares one address among its customers.
    SharedAddress,
    /// What the router does, as the end of a sentence.
    Refused(String),
}

impl fmt::Display for PortProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoRouter => f.write_str("this host is not behind the router of a home"),
            Self::Silent => f.write_str("the router does not answer to PCP, NAT-PMP or UPnP"),
            Self::Taken => f.write_str("the router leads it to another device"),
            Self::SharedAddress => f.write_str("the router has no public address of its own"),
            Self::Refused(why) => write!(f, "the router {why}"),
        }
    }
}
