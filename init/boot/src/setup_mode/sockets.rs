//! The sockets of the `setup` process. Init keeps them, so clients wait while the process restarts.

use crate::appliance::FLAGS;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, bind, listen, socket_with, sockopt};
use setup::mdns::GROUP;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

const HTTP_PORT: u16 = 80;
const BACKLOG: i32 = 128;

pub(super) struct Sockets {
    https: OwnedFd,
    http: OwnedFd,
    mdns: OwnedFd,
}

impl Sockets {
    pub(super) fn open() -> Result<Self, Errno> {
        let mdns = socket_with(AddressFamily::INET, SocketType::DGRAM, FLAGS, None)?;
        sockopt::set_ip_multicast_ttl(&mdns, 255)?; // RFC 6762, 11
        bind(
            &mdns,
            &SocketAddr::from((Ipv4Addr::UNSPECIFIED, GROUP.port())),
        )?;
        Ok(Self {
            https: listener(setup::HTTPS_PORT)?,
            http: listener(HTTP_PORT)?,
            mdns,
        })
    }

    pub(super) fn grants(&self) -> Vec<(&'static str, BorrowedFd<'_>)> {
        let all = [
            ("https", &self.https),
            ("http", &self.http),
            ("mdns", &self.mdns),
        ];
        all.map(|(name, socket)| (name, socket.as_fd())).into()
    }

    /// Receives mDNS queries on the interfaces that have these addresses.
    pub(super) fn join_mdns_group(&self, addresses: impl Iterator<Item = Ipv4Addr>) {
        for address in addresses {
            // This fails if the interface has already joined.
            let _ = sockopt::set_ip_add_membership(&self.mdns, GROUP.ip(), &address);
        }
    }
}

/// Listens on all addresses of both IP versions.
fn listener(port: u16) -> Result<OwnedFd, Errno> {
    let socket = socket_with(AddressFamily::INET6, SocketType::STREAM, FLAGS, None)?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    // Closed connections must not keep the node from using the port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))?;
    listen(&socket, BACKLOG)?;
    Ok(socket)
}
