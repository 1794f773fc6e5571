//! The home router: the gateway of the kernel's default route.

use crate::datagrams::Access;
use crate::sockets::{self, Dialled, INTERNET_V4, INTERNET_V6};
use netlink_packet_core::{Emitable, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use protocol::addresses::is_private_address;
use rustix::io::{Errno, IoSlice, IoSliceMut};
use rustix::net::{
    RecvAncillaryBuffer, RecvFlags, SendAncillaryBuffer, SendFlags, connect, recvmsg, sendmsg,
    sendmsg_addr,
};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::os::fd::OwnedFd;

/// Large enough for a response, which contains one route.
const RESPONSE_BYTES_MAX: usize = 4096;
/// PCP and NAT-PMP.
const PORT_CONTROL_PORT: u16 = 5351;
/// UPnP discovery.
const SEARCH_PORT: u16 = 1900;
const SEARCH_GROUP: Ipv4Addr = Ipv4Addr::new(239, 255, 255, 250);
/// The request for the URL of a router's description (UPnP Device Architecture 1.1, 1.3.2).
const SEARCH: &str = "M-SEARCH * HTTP/1.1\r\nHOST: 239.255.255.250:1900\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\n\
                      ST: urn:schemas-upnp-org:device:InternetGatewayDevice:1\r\n\r\n";

/// A route socket, which can only read (rtnetlink(7)).
pub(crate) struct Router(OwnedFd);

impl Router {
    pub(crate) fn new(routes: OwnedFd) -> Self {
        Self(routes)
    }

    /// Connects to a service of the router: `port-control`, `port-control:6`, `search`, or
    /// `http:PORT`, since UPnP has no fixed port.
    pub(crate) fn dial(&self, service: &str) -> Result<Dialled, Errno> {
        let at = |port| self.address(INTERNET_V4.ip(), port);
        let udp = |socket| Dialled::Udp(socket, Access::SendAndReceive);
        match service {
            "port-control" => sockets::dial_datagram(at(PORT_CONTROL_PORT)?).map(udp),
            "port-control:6" => {
                // The router opens its firewall for the sender's address, so the source must be the
                // public address, not the link-local one. The socket keeps the source address from
                // its first connect(2).
                let socket = sockets::stable_ipv6_source()?;
                connect(&socket, &self.address(INTERNET_V6.ip(), PORT_CONTROL_PORT)?)?;
                Ok(udp(socket))
            }
            "search" => Ok(Dialled::Udp(search(at(SEARCH_PORT)?)?, Access::ReceiveOnly)),
            _ => {
                let port = service.strip_prefix("http:").map(str::parse);
                let port = port.and_then(Result::ok).ok_or(Errno::INVAL)?;
                sockets::dial(at(port)?).map(Dialled::Tcp)
            }
        }
    }

    /// The router's LAN address. A gateway with a public address is not a home router.
    fn address(&self, towards: IpAddr, port: u16) -> Result<SocketAddr, Errno> {
        // Discards any response to an earlier query.
        while self.receive().is_ok() {}
        let mut request = RouteMessage::default();
        (
            request.header.address_family,
            request.header.destination_prefix_length,
        ) = match towards {
            IpAddr::V4(_) => (AddressFamily::Inet, 32),
            IpAddr::V6(_) => (AddressFamily::Inet6, 128),
        };
        let destination = RouteAddress::from(towards);
        request.attributes = vec![RouteAttribute::Destination(destination)];
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST;
        let request = RouteNetlinkMessage::GetRoute(request);
        let message = NetlinkMessage::new(header, NetlinkPayload::from(request));
        let mut bytes = Vec::new();
        message.emit(&mut bytes).map_err(|_| Errno::INVAL)?;
        let mut no_descriptors = SendAncillaryBuffer::default();
        let sent = [IoSlice::new(&bytes)];
        sendmsg(&self.0, &sent, &mut no_descriptors, SendFlags::empty())?;
        // The kernel responds before the call returns.
        let found = gateway(&self.receive()?, port);
        let found = found.filter(|at| is_private_address(at.ip()));
        found.ok_or(Errno::HOSTUNREACH)
    }

    fn receive(&self) -> Result<Vec<u8>, Errno> {
        let mut bytes = vec![0; RESPONSE_BYTES_MAX];
        let mut no_descriptors = RecvAncillaryBuffer::default();
        let mut into = [IoSliceMut::new(&mut bytes)];
        let received = recvmsg(&self.0, &mut into, &mut no_descriptors, RecvFlags::DONTWAIT)?;
        bytes.truncate(received.bytes);
        Ok(bytes)
    }
}

/// Sends a UPnP search, and returns the socket that receives the router's responses.
fn search(router: SocketAddr) -> Result<OwnedFd, Errno> {
    // Some routers respond from a random port. Linux lets a socket that is connected to port 0
    // receive from every port of that host, and from no other host.
    let socket = sockets::dial_datagram(SocketAddr::new(router.ip(), 0))?;
    // Some routers respond only to multicast, and some networks drop it. The socket's source
    // address selects the interface.
    let [multicast, unicast] = [(SEARCH_GROUP, SEARCH_PORT).into(), router].map(|to| {
        let request = [IoSlice::new(SEARCH.as_bytes())];
        let mut no_descriptors = SendAncillaryBuffer::default();
        sendmsg_addr(
            &socket,
            &to,
            &request,
            &mut no_descriptors,
            SendFlags::empty(),
        )
    });
    multicast.or(unicast)?;
    Ok(socket)
}

/// The gateway of the route in a response.
fn gateway(response: &[u8], port: u16) -> Option<SocketAddr> {
    let message = NetlinkMessage::<RouteNetlinkMessage>::deserialize(response).ok()?;
    let NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)) = message.payload else {
        return None;
    };
    let attributes = || route.attributes.iter();
    let interface = attributes().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    });
    attributes().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(gateway)) => Some((*gateway, port).into()),
        RouteAttribute::Gateway(RouteAddress::Inet6(gateway)) => {
            Some(SocketAddrV6::new(*gateway, port, 0, interface?).into())
        }
        _ => None,
    })
}
