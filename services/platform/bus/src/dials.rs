//! Connections of services to addresses outside of the cluster.

use crate::broker::Broker;
use crate::sockets;
use manifests::{Destination, Outside, WEB_PORTS};
use protocol::Channel;
use protocol::addresses::is_public_address;
use protocol::bus::{BusError, ConnectAnswer};
use rustix::io::Errno;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};

impl Broker {
    /// Dials an address outside the node if the manifest allows its kind.
    pub(crate) fn dial(&mut self, client: &str, id: u32, kind: &str, name: &str) {
        let manifest = self.policy.get(client);
        let Some(outside) = manifest.and_then(|manifest| manifest.dials(kind)) else {
            runtime::warn!("{client} asked to dial the {kind:?} {name:?}: denied by the manifests");
            return self.refuse(client, id, BusError::Denied);
        };
        if self.is_at_quota(client) {
            return self.refuse(client, id, BusError::Quota);
        }
        if outside == Outside::Router {
            let router = self.sockets.router.as_ref().ok_or(Errno::HOSTUNREACH);
            let dialled = router.and_then(|router| router.dial(name));
            return self.answer_dial(client, id, dialled);
        }
        if outside == Outside::PublicWeb {
            return self.answer_dial(client, id, sockets::dial_public_web(name));
        }
        if outside == Outside::Internet {
            return match Destination::parse(name) {
                Some(Destination::Host { name, port }) if WEB_PORTS.contains(&port) => {
                    self.dial_host(client, id, outside, &name, port)
                }
                _ => self.refuse(client, id, BusError::Denied),
            };
        }
        let over_tcp = name.strip_prefix("tcp:");
        let name = over_tcp.unwrap_or(name);
        let Some(destination) = self.sockets.outside(outside, name).cloned() else {
            return self.refuse(client, id, BusError::Unknown);
        };
        match (outside, destination) {
            (Outside::Nameserver, Destination::Address(address)) if over_tcp.is_none() => {
                let dialled = sockets::dial_datagram(address);
                self.answer_dial(client, id, dialled);
            }
            (_, Destination::Address(address)) => self.dial_first(client, id, [address]),
            (_, Destination::Host { name, port }) => {
                self.dial_host(client, id, outside, &name, port)
            }
        }
    }

    /// Connects a client to the first address to which the kernel has a route.
    pub(crate) fn dial_first(
        &mut self,
        client: &str,
        id: u32,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) {
        let mut dialled = Err(Errno::ADDRNOTAVAIL);
        for address in addresses {
            dialled = sockets::dial(address);
            if dialled.is_ok() {
                break;
            }
        }
        self.answer_dial(client, id, dialled);
    }

    /// Whether an address is on the internet, and neither this host's nor a member's.
    pub(crate) fn is_internet(&self, address: SocketAddr) -> bool {
        let roster = self
            .remote_nodes
            .as_ref()
            .and_then(|nodes| nodes.mesh.roster());
        let mut members = roster.into_iter().flat_map(|roster| roster.members());
        let is_member = members.any(|node| {
            node.mesh
                .parse()
                .is_ok_and(|at: SocketAddr| at.ip() == address.ip())
        });
        address.is_ipv4()
            && is_public_address(address.ip())
            && !is_member
            && sockets::is_remote(address)
    }

    fn answer_dial(&mut self, client: &str, id: u32, dialled: Result<OwnedFd, Errno>) {
        let dialled = dialled.and_then(|socket| {
            self.connections.keep(client, socket.as_fd())?;
            Ok(Channel::from(socket))
        });
        match dialled {
            Ok(end) => self.answer(client, id, Ok(ConnectAnswer::Opened), Some(&end)),
            Err(errno) => self.refuse(client, id, BusError::System(errno.raw_os_error())),
        }
    }
}
