//! Outbound connections from services to addresses outside the cluster.

use crate::broker::{Broker, system_error};
use crate::datagrams::{Access, Forwarder};
use crate::sockets::{self, Dialled};
use manifests::{Destination, Manifest, Outside, WEB_PORTS, split_udp};
use protocol::addresses::{is_public_address, is_same_home};
use protocol::bus::{BusError, ConnectAnswer};
use rustix::io::Errno;
use rustix::net::getsockname;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

/// An allowed request for a connection, whose address may not be known yet.
pub(crate) struct Dial {
    pub(crate) client: String,
    pub(crate) id: u32,
    port: u16,
    is_udp: bool,
    /// Whether the operator has named the host. Otherwise it must be on the internet.
    is_named: bool,
}

impl Broker {
    /// Dials an address outside the node if the manifest allows its kind.
    pub(crate) fn dial(
        &mut self,
        client: &str,
        id: u32,
        kind: &str,
        name: &str,
    ) -> Result<(), BusError> {
        let manifest = self.policy.get(client);
        let Some(outside) = manifest.and_then(|manifest| manifest.dials(kind)) else {
            runtime::warn!("{client} asked to dial the {kind:?} {name:?}: denied by the manifests");
            return Err(BusError::Denied);
        };
        self.check_quota(client)?;
        let socket = match outside {
            Outside::Router => {
                let router = self.sockets.router.as_ref().ok_or(Errno::HOSTUNREACH);
                router.and_then(|router| router.dial(name))
            }
            Outside::PublicWeb => sockets::dial_public_web(name),
            Outside::Internet | Outside::Host => {
                return self.dial_destination(client, id, outside, name);
            }
            _ => {
                let over_tcp = name.strip_prefix("tcp:");
                let is_udp = outside == Outside::Nameserver && over_tcp.is_none();
                let destination = self.sockets.outside(outside, over_tcp.unwrap_or(name));
                match destination.ok_or(BusError::Unknown)?.clone() {
                    Destination::Address(address) if is_udp => sockets::dial_datagram(address)
                        .map(|socket| Dialled::Udp(socket, Access::SendAndReceive)),
                    Destination::Address(address) => sockets::dial(address).map(Dialled::Tcp),
                    Destination::Host { name, port } => {
                        let dial = Dial {
                            client: client.into(),
                            id,
                            port,
                            is_udp: false,
                            is_named: true,
                        };
                        return self.dial_host(dial, name);
                    }
                }
            }
        };
        let is_built_in = self.policy.get(client).is_some_and(Manifest::is_built_in);
        match socket.map_err(system_error)? {
            Dialled::Tcp(socket) => self.answer_dial(client, id, socket),
            // Released guests expect the socket itself. `caps --can` shows what that allows.
            Dialled::Udp(socket, access) if !is_built_in => {
                if matches!(access, Access::ReceiveOnly) {
                    let shut = rustix::net::shutdown(&socket, rustix::net::Shutdown::Write);
                    shut.map_err(system_error)?;
                }
                self.answer_dial(client, id, socket)
            }
            Dialled::Udp(socket, access) => self
                .answer_udp(client, id, socket, access)
                .map_err(system_error),
        }
    }

    /// Dials `HOST:PORT` or `HOST:PORT/udp`.
    fn dial_destination(
        &mut self,
        client: &str,
        id: u32,
        kind: Outside,
        name: &str,
    ) -> Result<(), BusError> {
        let any_host = name.strip_prefix(manifests::ANY_HOST_PREFIX);
        let (name, is_udp) = split_udp(any_host.unwrap_or(name));
        let destination = Destination::parse(name).ok_or(BusError::Denied)?;
        let (own, port) = (
            self.policy.get(client).ok_or(BusError::Denied)?,
            destination.port(),
        );
        let is_named = kind == Outside::Host
            && any_host.is_none()
            && own.hosts(is_udp).any(|one| one == destination);
        let is_allowed = match kind {
            Outside::Internet => !is_udp && WEB_PORTS.contains(&port),
            _ => is_named || own.has_public_port(port, is_udp),
        };
        let dial = Dial {
            client: client.into(),
            id,
            port,
            is_udp,
            is_named,
        };
        match destination {
            _ if !is_allowed => Err(BusError::Denied),
            Destination::Address(address) => self.dial_first(&dial, &[address.ip()]),
            Destination::Host { name, .. } => self.dial_host(dial, name),
        }
    }

    /// Connects the client to the first allowed address to which the kernel has a route.
    pub(crate) fn dial_first(&mut self, dial: &Dial, ips: &[IpAddr]) -> Result<(), BusError> {
        let connect = if dial.is_udp {
            sockets::dial_datagram
        } else {
            sockets::dial
        };
        let mut error = BusError::Denied;
        for ip in ips {
            match self
                .route(dial, SocketAddr::new(ip.to_canonical(), dial.port))
                .map(connect)
            {
                Some(Ok(socket)) => return self.answer_dial(&dial.client, dial.id, socket),
                Some(Err(errno)) => error = system_error(errno),
                None => {}
            }
        }
        Err(error)
    }

    /// Keeps a UDP socket, and sends its client a packet socket instead.
    fn answer_udp(
        &mut self,
        client: &str,
        id: u32,
        socket: OwnedFd,
        access: Access,
    ) -> Result<(), Errno> {
        let answer = ConnectAnswer::OpenedFrom(getsockname(&socket)?.try_into()?);
        let (forwarder, end) = Forwarder::new(socket, access)?;
        self.connections.keep_forwarder(client, forwarder);
        self.answer(client, id, Ok(answer), Some(&end.into()));
        Ok(())
    }

    /// Where a connection to `address` goes, if it is allowed. The internet excludes the local
    /// networks of this host and of every member.
    fn route(&self, dial: &Dial, address: SocketAddr) -> Option<SocketAddr> {
        if dial.is_named {
            return Some(address);
        }
        let ip = Some(address.ip()).filter(|ip| is_public_address(*ip))?;
        let source = sockets::source_for(address)?;
        let members = self
            .remote_nodes
            .iter()
            .flat_map(|nodes| nodes.mesh.member_addresses());
        let own = Vec::from_iter(members.map(|ip| ip.to_canonical()).chain([source]));
        match own.contains(&ip) {
            true => self.own_listener(dial, source, ip == source),
            false => own
                .iter()
                .all(|own| !is_same_home(*own, ip))
                .then_some(address),
        }
    }

    /// A public address of the cluster stands for this node's web sites, or for the client's own
    /// listener. It is never dialled, because a router may show its settings there to its LAN.
    fn own_listener(&self, dial: &Dial, source: IpAddr, is_this_host: bool) -> Option<SocketAddr> {
        let client = self
            .policy
            .get(&dial.client)
            .filter(|one| one.tree.is_some())?;
        let own = client.own_addresses().flat_map(|range| range.endpoints());
        let own = own.filter(|one| {
            (one.address.port(), one.is_udp) == (dial.port, dial.is_udp)
                && (is_this_host || client.volume.is_some())
                && self.sockets.service_listener(*one).is_ok()
        });
        let sites = [("https", 443), ("http", 80), ("web", 80)]
            .into_iter()
            .filter_map(|(name, port)| {
                let at =
                    SocketAddr::try_from(getsockname(self.sockets.listener(name)?).ok()?).ok()?;
                (!dial.is_udp && [port, at.port()].contains(&dial.port)).then_some(at)
            });
        // The client must not appear at a loopback address, which servers trust.
        let accepts = |at: &SocketAddr| {
            at.ip() == source || (at.ip().is_unspecified() && (at.is_ipv6() || source.is_ipv4()))
        };
        let found = own.map(|one| one.address).chain(sites).find(accepts)?;
        Some((source, found.port()).into())
    }

    /// Sends a dialled socket to its client, and keeps a duplicate. The init of an installed server
    /// limits and closes its connections itself, because it can have thousands.
    fn answer_dial(&mut self, client: &str, id: u32, socket: OwnedFd) -> Result<(), BusError> {
        if self.policy.get(client).is_none_or(|one| one.tree.is_none()) {
            let kept = self.connections.keep(client, socket.as_fd());
            kept.map_err(system_error)?;
        }
        self.answer(client, id, Ok(ConnectAnswer::Opened), Some(&socket.into()));
        Ok(())
    }
}
