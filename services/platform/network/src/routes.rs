//! Manages the kernel's interfaces, addresses and routes over a route socket (rtnetlink(7)).

use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkBuffer,
    NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressMessage,
};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkLayerType, LinkMessage};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope,
    RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The size of the receive buffer. Large enough for any kernel message.
const BUFFER_BYTES: usize = 64 * 1024;
/// The maximum number of packets per loop iteration.
const PACKETS_PER_ITERATION_MAX: usize = 64;
/// The base metric of default routes. The first interface has the lowest one, so it is preferred.
const METRIC: u32 = 100;

/// An Ethernet interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NetworkLink {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) mac: [u8; 6],
    pub(crate) up: bool,
    /// Whether the cable is connected.
    pub(crate) carrier: bool,
}

/// An event or a response from the kernel.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KernelEvent {
    Link(NetworkLink),
    LinkRemoved(u32),
    /// An interface has this fixed address.
    FixedAddress {
        index: u32,
        ip: IpAddr,
        prefix: u8,
    },
    /// An interface has this address, for this number of seconds.
    Address {
        index: u32,
        ip: Ipv4Addr,
        prefix: u8,
        seconds: u32,
    },
    /// Another host on this interface's link uses this address.
    Neighbour(u32, Ipv4Addr),
    /// A netlink dump is complete.
    DumpDone,
    /// The kernel has refused a request.
    Refused(Errno),
}

/// The route socket.
pub(crate) struct Routes {
    socket: OwnedFd,
    sequence: u32,
    buffer: Vec<u8>,
}

impl Routes {
    pub(crate) fn new(socket: OwnedFd) -> Self {
        Self {
            socket,
            sequence: 0,
            buffer: vec![0; BUFFER_BYTES],
        }
    }

    /// Requests all interfaces. The responses arrive as events.
    pub(crate) fn request_links(&mut self) -> Result<(), Errno> {
        let message = LinkMessage::default();
        self.send(RouteNetlinkMessage::GetLink(message), NLM_F_DUMP)
    }

    /// Requests all addresses. The responses arrive as events. Only one dump may be in
    /// progress at a time.
    pub(crate) fn request_addresses(&mut self) -> Result<(), Errno> {
        let message = AddressMessage::default();
        self.send(RouteNetlinkMessage::GetAddress(message), NLM_F_DUMP)
    }

    /// Makes the kernel send an ARP probe for an address that this host does not have yet (RFC
    /// 5227, 2.1.1).
    pub(crate) fn probe(&mut self, index: u32, ip: Ipv4Addr) -> Result<(), Errno> {
        let mut message = neighbour(index, ip);
        message.header.flags = NeighbourFlags::Use;
        let flags = NLM_F_CREATE | NLM_F_ACK;
        self.send(RouteNetlinkMessage::NewNeighbour(message), flags)
    }

    /// Requests the result of a probe. An event follows if another host has answered.
    pub(crate) fn request_neighbour(&mut self, index: u32, ip: Ipv4Addr) -> Result<(), Errno> {
        let message = neighbour(index, ip);
        self.send(RouteNetlinkMessage::GetNeighbour(message), 0)
    }

    /// Enables an interface.
    pub(crate) fn enable(&mut self, index: u32) -> Result<(), Errno> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        message.header.flags = LinkFlags::Up;
        message.header.change_mask = LinkFlags::Up;
        self.send(RouteNetlinkMessage::SetLink(message), NLM_F_ACK)
    }

    /// Adds an address to an interface. The kernel removes it after `seconds` (`u32::MAX`: never).
    pub(crate) fn add_address(
        &mut self,
        index: u32,
        ip: IpAddr,
        prefix: u8,
        seconds: u32,
    ) -> Result<(), Errno> {
        let mut message = address(index, ip, prefix);
        let mut lifetime = AddressCacheInfo::default();
        lifetime.ifa_valid = seconds;
        lifetime.ifa_preferred = seconds;
        let lifetime = AddressAttribute::CacheInfo(lifetime);
        message.attributes.push(lifetime);
        let flags = NLM_F_CREATE | NLM_F_REPLACE | NLM_F_ACK;
        self.send(RouteNetlinkMessage::NewAddress(message), flags)
    }

    /// Removes an address. All routes of an interface are removed with its last address.
    pub(crate) fn remove_address(
        &mut self,
        index: u32,
        ip: IpAddr,
        prefix: u8,
    ) -> Result<(), Errno> {
        let message = address(index, ip, prefix);
        self.send(RouteNetlinkMessage::DelAddress(message), NLM_F_ACK)
    }

    /// Sets the default route of an interface.
    pub(crate) fn add_default_route(&mut self, index: u32, gateway: IpAddr) -> Result<(), Errno> {
        let mut message = default_route(index, family(gateway));
        // Some hosting providers assign a single-host prefix, which puts the gateway outside every
        // local subnet.
        message.header.flags = RouteFlags::OnLink;
        let gateway = RouteAttribute::Gateway(RouteAddress::from(gateway));
        message.attributes.push(gateway);
        let flags = NLM_F_CREATE | NLM_F_REPLACE | NLM_F_ACK;
        self.send(RouteNetlinkMessage::NewRoute(message), flags)
    }

    /// Removes the default route of an interface.
    pub(crate) fn remove_default_route(
        &mut self,
        index: u32,
        family: AddressFamily,
    ) -> Result<(), Errno> {
        let message = default_route(index, family);
        self.send(RouteNetlinkMessage::DelRoute(message), NLM_F_ACK)
    }

    fn send(&mut self, message: RouteNetlinkMessage, flags: u16) -> Result<(), Errno> {
        self.sequence = self.sequence.wrapping_add(1);
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST | flags;
        header.sequence_number = self.sequence;
        let packet = NetlinkMessage::new(header, NetlinkPayload::from(message));
        let mut bytes = Vec::new();
        packet.emit(&mut bytes).map_err(|_| Errno::INVAL)?;
        send(&self.socket, &bytes, SendFlags::empty()).map(|_| ())
    }

    /// The pending events. Never waits.
    pub(crate) fn events(&mut self) -> Vec<KernelEvent> {
        let mut events = Vec::new();
        for _ in 0..PACKETS_PER_ITERATION_MAX {
            match recv(&self.socket, &mut self.buffer[..], RecvFlags::DONTWAIT) {
                Ok((count, _)) => {
                    parse_packet(self.buffer.get(..count).unwrap_or_default(), &mut events)
                }
                // The kernel has dropped events because there were too many. So all interfaces are
                // requested again.
                Err(Errno::NOBUFS) => drop(self.request_links()),
                Err(_) => break,
            }
        }
        events
    }
}

impl AsFd for Routes {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

pub(crate) fn family(ip: IpAddr) -> AddressFamily {
    match ip {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

fn default_route(index: u32, family: AddressFamily) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family;
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Dhcp;
    message.header.scope = RouteScope::Universe;
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![
        RouteAttribute::Oif(index),
        RouteAttribute::Priority(METRIC + index),
    ];
    message
}

fn neighbour(index: u32, ip: Ipv4Addr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.ifindex = index;
    let destination = NeighbourAddress::Inet(ip);
    message.attributes = vec![NeighbourAttribute::Destination(destination)];
    message
}

fn address(index: u32, ip: IpAddr, prefix: u8) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(ip);
    message.header.prefix_len = prefix;
    message.header.index = index;
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    message
}

/// Parses the messages of a packet. Each one starts with its length.
fn parse_packet(mut packet: &[u8], events: &mut Vec<KernelEvent>) {
    while let Ok(one) = NetlinkBuffer::new(packet) {
        let length = one.length() as usize;
        if let Ok(message) = NetlinkMessage::<RouteNetlinkMessage>::deserialize(packet) {
            events.extend(parse_event(message.payload));
        }
        // Messages are aligned to four bytes.
        packet = packet.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
}

fn parse_event(payload: NetlinkPayload<RouteNetlinkMessage>) -> Option<KernelEvent> {
    match payload {
        NetlinkPayload::InnerMessage(message) => match message {
            RouteNetlinkMessage::NewLink(link) => parse_link(link).map(KernelEvent::Link),
            RouteNetlinkMessage::DelLink(link) => Some(KernelEvent::LinkRemoved(link.header.index)),
            RouteNetlinkMessage::NewAddress(address) => parse_address(&address),
            RouteNetlinkMessage::NewNeighbour(neighbour) => parse_neighbour(&neighbour),
            _ => None,
        },
        NetlinkPayload::Done(_) => Some(KernelEvent::DumpDone),
        NetlinkPayload::Error(error) if !error.is_ack() => {
            match Errno::from_raw_os_error(error.code.abs()) {
                // The entry to remove or to read does not exist, which is fine.
                Errno::ADDRNOTAVAIL | Errno::SRCH | Errno::NOENT => None,
                errno => Some(KernelEvent::Refused(errno)),
            }
        }
        _ => None,
    }
}

fn parse_address(message: &AddressMessage) -> Option<KernelEvent> {
    let (header, mut address, mut seconds) = (&message.header, None, u32::MAX);
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip @ IpAddr::V4(_))
            | AddressAttribute::Address(ip @ IpAddr::V6(_)) => address = Some(*ip),
            AddressAttribute::CacheInfo(lifetime) => seconds = lifetime.ifa_valid,
            _ => {}
        }
    }
    let (index, prefix) = (header.index, header.prefix_len);
    let is_fixed = header.flags.contains(AddressHeaderFlags::Permanent);
    match address? {
        // The kernel manages link-local and autoconfigured IPv6 addresses itself.
        IpAddr::V6(ip) if !is_fixed || ip.is_unicast_link_local() => None,
        IpAddr::V4(ip) if !is_fixed => Some(KernelEvent::Address {
            index,
            ip,
            prefix,
            seconds,
        }),
        ip => Some(KernelEvent::FixedAddress { index, ip, prefix }),
    }
}

/// An event for a neighbour whose hardware address is known.
fn parse_neighbour(message: &NeighbourMessage) -> Option<KernelEvent> {
    let unresolved = [
        NeighbourState::None,
        NeighbourState::Incomplete,
        NeighbourState::Failed,
        NeighbourState::NoArp,
    ];
    if unresolved.contains(&message.header.state) {
        return None;
    }
    let mut attributes = message.attributes.iter();
    attributes.find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => {
            Some(KernelEvent::Neighbour(message.header.ifindex, *ip))
        }
        _ => None,
    })
}

/// Accepts physical Ethernet interfaces only, not virtual ones.
fn parse_link(message: LinkMessage) -> Option<NetworkLink> {
    let header = &message.header;
    if header.link_layer_type != LinkLayerType::Ether {
        return None;
    }
    let (mut name, mut mac) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(own) => name = Some(own.clone()),
            LinkAttribute::Address(own) => mac = own.as_slice().try_into().ok(),
            LinkAttribute::LinkInfo(_) => return None,
            _ => {}
        }
    }
    Some(NetworkLink {
        index: header.index,
        name: name?,
        mac: mac?,
        up: header.flags.contains(LinkFlags::Up),
        carrier: header.flags.contains(LinkFlags::LowerUp),
    })
}
