//! The connections that a server's programs open.
//!
//! Every outside address is local in the sandbox's network. So this process listens on each granted
//! port, reads the destination from the connection, checks the caller's rights, and asks the bus
//! for the real connection.

mod caller;
mod hosts;
mod name_server;
mod udp;

use crate::control::{LiveRights, Right};
use crate::issuer::IssuerLink;
use crate::{Error, POLL_INTERVAL, splice};
use caller::{Caller, Route};
use container_spec::Port;
use containers::Application;
use containers::network::{self, Address};
use hosts::Hosts;
use manifests::{ANY_HOST_PREFIX, Connections, OWN_S3, Outside, WEB_PORTS, port_of, split_udp};
use name_server::{DNS_PORT, NameServer};
use protocol::{Conversation, server_connections};
use runtime::log::LimitWarning;
use runtime::{Bus, CallError};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;

/// The S3 host name for servers that have bucket access.
pub const S3_HOST: &str = "s3";
/// The S3 port.
pub const S3_PORT: u16 = 3900;
/// The host name of the cluster's directory, for servers with `--ldap`.
pub const LDAP_HOST: &str = "ldap";
/// Its port.
pub const LDAP_PORT: u16 = 389;
/// The maximum number of open connections, each of which takes a port of the host.
const CONNECTIONS_MAX: usize = 4_096;
/// The maximum number of requests of one kind that wait at the bus, which refuses the 65th.
const REQUESTS_MAX: usize = 16;
/// The maximum number of attempts to connect to another server while it restarts or wakes up.
const ATTEMPTS_MAX: u32 = 3;
const BACKLOG: u32 = 1_024;

/// What a server may connect to.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Outgoing {
    /// The rights of the whole server.
    pub all: Connections,
    /// The rights of each container. Empty if all programs share one network.
    pub containers: BTreeMap<String, Connections>,
    /// The ports of the other servers that it uses.
    pub server_ports: BTreeSet<u16>,
    /// The TCP ports that must stay free for its programs, in the network of each.
    pub own_ports: BTreeSet<u16>,
    /// Whether a listener or a destination has an IPv6 address.
    pub has_ipv6: bool,
    /// The host and the port of the cluster's OpenID Connect provider, with `--login`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<(String, u16)>,
}

impl Outgoing {
    pub(crate) fn has_separate_networks(&self) -> bool {
        !self.containers.is_empty()
    }

    /// The ports on which the init listens.
    fn ports(&self) -> BTreeSet<Port> {
        let web = WEB_PORTS.into_iter().filter(|_| self.all.has_internet);
        let tcp = web
            .chain(self.server_ports.iter().copied())
            .chain(self.all.has_s3.then_some(S3_PORT))
            .chain(self.all.has_ldap.then_some(LDAP_PORT))
            .chain(self.issuer.as_ref().map(|(_, port)| *port));
        let hosts = self
            .all
            .hosts
            .iter()
            .filter_map(|one| Some((port_of(one)?, split_udp(one).1)));
        let all = tcp.map(|number| (number, false)).chain(hosts);
        let is_free = |port: &Port| {
            self.has_separate_networks() || port.is_udp || !self.own_ports.contains(&port.number)
        };
        all.map(|(number, is_udp)| Port { number, is_udp })
            .filter(is_free)
            .collect()
    }
}

struct Egress {
    bus: Bus,
    /// The callers by address. That of a shared network has every address.
    callers: Vec<(Option<Address>, Rc<Caller>)>,
    hosts: Rc<RefCell<Hosts>>,
    rights: LiveRights,
    connections: Semaphore,
    host_requests: Semaphore,
    server_requests: Semaphore,
    issuer: IssuerLink,
    issuer_connections: Semaphore,
    warning: LimitWarning,
}

/// Creates the networks of the containers with their name servers, and listens at each granted port.
pub(crate) fn start(
    bus: Bus,
    granted: Outgoing,
    rights: LiveRights,
    application: Option<&Application>,
) -> io::Result<()> {
    let (ports, is_separate) = (granted.ports(), granted.has_separate_networks());
    let hosts = Rc::new(RefCell::new(Hosts::new(is_separate)));
    let name_server = NameServer::new(bus.clone(), hosts.clone());
    let address = application.map_or(Ipv4Addr::LOCALHOST, |_| containers::NAME_SERVER);
    let is_dns_port_free = !granted.own_ports.contains(&DNS_PORT)
        && (is_separate || ports.iter().all(|port| port.number != DNS_PORT));
    let add_caller = |connections: Connections, names| {
        let has_tcp = is_dns_port_free && connections.leave_the_cluster();
        let caller = Rc::new(Caller {
            connections,
            names,
            issuer: granted.issuer.clone(),
            rights: rights.clone(),
        });
        name_server
            .listen(&caller, address, has_tcp)
            .map(|()| caller)
    };
    let mut callers = Vec::new();
    if let Some(application) = application.filter(|_| is_separate) {
        network::create_separate(application, granted.has_ipv6, |namespace, names| {
            let own = namespace
                .containers
                .first()
                .and_then(|name| granted.containers.get(name));
            let caller = add_caller(own.cloned().unwrap_or_default(), names)?;
            callers.extend(namespace.address().map(|address| (Some(address), caller)));
            Ok(())
        })?;
    } else {
        application.map(network::create_shared).transpose()?;
        let names = application.map(network::shared_names).unwrap_or_default();
        callers.push((None, add_caller(granted.all.clone(), names)?));
    }
    let egress = Rc::new(Egress {
        issuer: IssuerLink::new(bus.clone()),
        issuer_connections: Semaphore::new(protocol::issuer::CONNECTIONS_MAX),
        bus,
        callers,
        hosts,
        rights,
        connections: Semaphore::new(CONNECTIONS_MAX),
        host_requests: Semaphore::new(REQUESTS_MAX),
        server_requests: Semaphore::new(REQUESTS_MAX),
        warning: LimitWarning::new(),
    });
    for Port { number, is_udp } in ports {
        let address = (Ipv4Addr::UNSPECIFIED, number).into();
        match is_udp {
            true => spawn_local(udp::serve(egress.clone(), address)?),
            false => spawn_local(egress.clone().accept(listen(address)?)),
        };
    }
    let literals = granted.all.hosts.iter().filter_map(|one| one.parse().ok());
    for address in literals.filter(SocketAddr::is_ipv6) {
        spawn_local(egress.clone().accept(listen(address)?));
    }
    Ok(())
}

impl Egress {
    async fn accept(self: Rc<Self>, listener: TcpListener) {
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let (egress, Ok(to)) = (self.clone(), stream.local_addr()) else {
                continue;
            };
            let join = async |socket: OwnedFd| {
                splice::join(stream, TcpStream::from_std(socket.into())?).await;
                Ok(())
            };
            spawn_local(async move { egress.forward(from, to, false, join).await });
        }
    }

    /// Opens a connection if `from` may, and runs `join` with it until that right is withdrawn.
    async fn forward(
        &self,
        from: SocketAddr,
        to: SocketAddr,
        is_udp: bool,
        join: impl AsyncFnOnce(OwnedFd) -> io::Result<()>,
    ) {
        let source = Address::of(from.ip());
        let caller = self
            .callers
            .iter()
            .find(|(own, _)| own.is_none() || *own == source);
        let names = self.hosts.borrow_mut().names_of(to.ip());
        let Some(route) = caller.and_then(|(_, caller)| caller.route(to, &names, is_udp)) else {
            let from = from.ip();
            return self.warning.log(format_args!(
                "connection failed: {from} may not connect to {to}"
            ));
        };
        let work = async {
            let _permit = self
                .connections
                .try_acquire()
                .or(Err("too many outgoing connections"))?;
            let _issuer_permit = match route.right {
                Right::Issuer => Some(self.issuer_connections.acquire().await?),
                _ => None,
            };
            Ok::<_, Error>(join(self.open(&route).await?).await?)
        };
        let result = self.rights.while_allowed(&route.right, work).await;
        if let Err(why) = result.unwrap_or_else(|| Err("access was withdrawn".into())) {
            runtime::warn!("connection failed: {}: {why}", route.destination);
        }
    }

    /// Opens an outgoing connection through the bus, which checks the manifest.
    async fn open(&self, route: &Route) -> Result<OwnedFd, Error> {
        let kind = match &route.right {
            Right::Use(name) if name == S3_HOST => {
                return Ok(self.bus.dial(Outside::S3.as_str(), OWN_S3).await?);
            }
            Right::Use(name) => return self.connect_to_server(name).await,
            Right::Ldap => {
                return self
                    .connect_to_server(server_connections::LDAP_SERVICE)
                    .await;
            }
            Right::Issuer => return self.issuer.connect().await,
            Right::Connect(_) => Outside::Host.as_str(),
            _ => Outside::Internet.as_str(),
        };
        let mut destination = route.destination.clone();
        let mut socket = None;
        if let Some(address) = &route.any_host {
            destination.insert_str(0, ANY_HOST_PREFIX);
            socket = self
                .bus
                .dial(kind, &format!("{ANY_HOST_PREFIX}{address}"))
                .await
                .ok();
        }
        let socket = match socket {
            Some(socket) => socket,
            None => {
                let _permit = self.host_requests.acquire().await;
                self.bus.dial(kind, &destination).await?
            }
        };
        runtime::info!("connected to {}", route.destination);
        Ok(socket)
    }

    async fn connect_to_server(&self, name: &str) -> Result<OwnedFd, Error> {
        use server_connections::Port;
        let _permit = self.server_requests.acquire().await;
        for _ in 0..ATTEMPTS_MAX {
            let server = runtime::Client::<Port>::over(self.bus.open(name, Port::NAME).await?);
            match server.call(&None, &[]).await {
                Err(CallError::NotSent | CallError::Lost) => {}
                answered => return Ok(answered?.1.pop().ok_or("not listening")?),
            }
        }
        Err("it keeps exiting".into())
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// A program in the same network, such as a DNS server, can bind the same port.
fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    UdpSocket::from_std(socket.into())
}
