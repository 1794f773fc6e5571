//! Creates interfaces, addresses and routes (rtnetlink(7)).

use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::route::{
    RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::libc::{RT_TABLE_LOCAL, RT_TABLE_MAIN};
use rustix::net::{self, SocketFlags, SocketType};
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

/// A route socket. It stays with the namespace in which it was opened.
pub(super) struct Netlink(OwnedFd);

/// Where packets go. Numbers are the indexes of interfaces.
#[derive(Clone, Copy)]
pub(super) enum Route {
    OnLink(u32),
    /// Like `OnLink`, as an exception to the route that makes every address local in a sandbox.
    NotLocal(u32),
    Via(IpAddr),
    Unreachable,
}

impl Netlink {
    pub(super) fn open() -> io::Result<Self> {
        let (family, flags) = (net::AddressFamily::NETLINK, SocketFlags::CLOEXEC);
        Ok(Self(net::socket_with(
            family,
            SocketType::RAW,
            flags,
            None,
        )?))
    }

    /// Adds a veth pair with these indexes and names. The second end is in `namespace`.
    pub(super) fn add_pair(&self, ends: [(u32, &str); 2], namespace: &File) -> io::Result<()> {
        let [mut own, mut peer] = ends.map(|(index, name)| {
            let mut link = LinkMessage::default();
            link.header.index = index;
            link.attributes.push(LinkAttribute::IfName(name.into()));
            link
        });
        peer.attributes
            .push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
        own.attributes.push(LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)])),
        ]));
        self.request(RouteNetlinkMessage::NewLink(own))
    }

    pub(super) fn enable(&self, index: u32) -> io::Result<()> {
        let mut link = LinkMessage::default();
        let header = &mut link.header;
        (header.index, header.flags, header.change_mask) = (index, LinkFlags::Up, LinkFlags::Up);
        self.request(RouteNetlinkMessage::SetLink(link))
    }

    /// Adds an address, without a route to its subnet.
    pub(super) fn add_address(&self, index: u32, ip: IpAddr, prefix_bits: u8) -> io::Result<()> {
        let mut address = AddressMessage::default();
        let header = &mut address.header;
        (header.family, header.index, header.prefix_len) = (family(ip), index, prefix_bits);
        address.attributes = vec![
            AddressAttribute::Local(ip),
            AddressAttribute::Flags(AddressFlags::NoPrefixRoute | AddressFlags::NoDad),
        ];
        self.request(RouteNetlinkMessage::NewAddress(address))
    }

    pub(super) fn add_route(&self, to: IpAddr, prefix_bits: u8, route: Route) -> io::Result<()> {
        let mut message = RouteMessage::default();
        let (header, attributes) = (&mut message.header, &mut message.attributes);
        (header.address_family, header.destination_prefix_length) = (family(to), prefix_bits);
        (header.protocol, header.kind) = (RouteProtocol::Boot, RouteType::Unicast);
        header.table = match route {
            Route::NotLocal(_) => RT_TABLE_LOCAL,
            _ => RT_TABLE_MAIN,
        };
        attributes.push(RouteAttribute::Destination(to.into()));
        match route {
            Route::OnLink(index) | Route::NotLocal(index) => {
                header.scope = RouteScope::Link;
                attributes.push(RouteAttribute::Oif(index));
            }
            Route::Via(gateway) => attributes.push(RouteAttribute::Gateway(gateway.into())),
            Route::Unreachable => header.kind = RouteType::Unreachable,
        }
        self.request(RouteNetlinkMessage::NewRoute(message))
    }

    fn request(&self, message: RouteNetlinkMessage) -> io::Result<()> {
        let mut packet = NetlinkMessage::from(message);
        packet.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
        let (mut request, mut response) = (Vec::new(), [0; 1_024]);
        packet.emit(&mut request).map_err(io::Error::other)?;
        rustix::io::write(&self.0, &request)?;
        rustix::io::read(&self.0, &mut response)?;
        let response = NetlinkMessage::<RouteNetlinkMessage>::deserialize(response);
        match response.map(|message| message.payload) {
            Ok(NetlinkPayload::Error(error)) if error.is_ack() => Ok(()),
            Ok(NetlinkPayload::Error(error)) => Err(error.to_io()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

fn family(ip: IpAddr) -> AddressFamily {
    match ip {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}
