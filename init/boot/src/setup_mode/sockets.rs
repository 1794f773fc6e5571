//! The sockets of the `setup` process. PID 1 keeps them, so clients wait while the process
//! restarts.

use init::Descriptors;
use init::appliance::FLAGS;
use init::handover::SETUP;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, bind, listen, socket_with, sockopt};
use setup::mdns::GROUP;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

const HTTP_PORT: u16 = 80;
const BACKLOG: i32 = 128;

pub(super) fn open(descriptors: &mut Descriptors) -> Result<(), Errno> {
    let mdns = socket_with(AddressFamily::INET, SocketType::DGRAM, FLAGS, None)?;
    sockopt::set_ip_multicast_ttl(&mdns, 255)?; // RFC 6762, 11
    bind(
        &mdns,
        &SocketAddr::from((Ipv4Addr::UNSPECIFIED, GROUP.port())),
    )?;
    for (name, socket) in [
        ("https", listener(setup::HTTPS_PORT)?),
        ("http", listener(HTTP_PORT)?),
        ("mdns", mdns),
    ] {
        descriptors.insert(format!("{SETUP}{name}"), socket);
    }
    Ok(())
}

/// Receives mDNS queries on the interfaces that have these addresses.
pub(super) fn join_mdns_group(descriptors: &Descriptors, addresses: &[Ipv4Addr]) {
    let Some((_, mdns)) = descriptors.of_setup().find(|(name, _)| name == "mdns") else {
        return;
    };
    for address in addresses {
        // This fails if the interface has already joined.
        let _ = sockopt::set_ip_add_membership(mdns, GROUP.ip(), address);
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
