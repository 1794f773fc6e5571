//! Outbound connections from services to addresses outside the cluster.

use crate::broker::{Broker, system_error};
use crate::datagrams::{Access, Forwarder};
use crate::sockets::{self, Dialled};
use manifests::{Destination, Manifest, Outside, WEB_PORTS};
use protocol::addresses::{is_public_address, is_same_home};
use protocol::bus::{BusError, ConnectAnswer};
use rustix::io::Errno;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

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
            Outside::Internet => match Destination::parse(name) {
                Some(Destination::Host { name, port }) if WEB_PORTS.contains(&port) => {
                    return self.dial_host(client, id, outside, name, port);
                }
                _ => return Err(BusError::Denied),
            },
            Outside::Host => {
                let destination = Destination::parse(name).ok_or(BusError::Denied)?;
                let own = self.policy.get(client).ok_or(BusError::Denied)?;
                let is_declared = own.hosts().any(|one| one == destination);
                match destination {
                    Destination::Address(address) if is_declared => {
                        sockets::dial(address).map(Dialled::Tcp)
                    }
                    Destination::Host { name, port }
                        if is_declared || own.has_public_port(port) =>
                    {
                        let kind = if is_declared {
                            outside
                        } else {
                            Outside::Internet
                        };
                        return self.dial_host(client, id, kind, name, port);
                    }
                    _ => return Err(BusError::Denied),
                }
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
                        return self.dial_host(client, id, outside, name, port);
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

    /// Keeps a UDP socket, and sends its client a packet socket instead.
    fn answer_udp(
        &mut self,
        client: &str,
        id: u32,
        socket: OwnedFd,
        access: Access,
    ) -> Result<(), Errno> {
        let answer = ConnectAnswer::OpenedFrom(rustix::net::getsockname(&socket)?.try_into()?);
        let (forwarder, end) = Forwarder::new(socket, access)?;
        self.connections.keep_forwarder(client, forwarder);
        self.answer(client, id, Ok(answer), Some(&end.into()));
        Ok(())
    }

    /// Whether an address is public, and outside the local networks of this host and of every
    /// member.
    pub(crate) fn is_internet(&self, address: SocketAddr) -> bool {
        let nodes = self.remote_nodes.iter();
        let mut members = nodes.flat_map(|nodes| nodes.mesh.member_addresses());
        let is_other_network = |own: IpAddr| !is_same_home(own, address.ip());
        is_public_address(address.ip())
            && members.all(is_other_network)
            && sockets::source_for(address).is_some_and(is_other_network)
    }

    /// Sends a dialled socket to its client, and keeps a duplicate.
    pub(crate) fn answer_dial(
        &mut self,
        client: &str,
        id: u32,
        socket: OwnedFd,
    ) -> Result<(), BusError> {
        let kept = self.connections.keep(client, socket.as_fd());
        kept.map_err(system_error)?;
        self.answer(client, id, Ok(ConnectAnswer::Opened), Some(&socket.into()));
        Ok(())
    }
}
