//! The connections into and out of a server's network namespace.

use crate::clients::LoopbackClients;
use crate::control::{LiveRights, Right};
use crate::hosts::Hosts;
use crate::idle::Activity;
use crate::name_server::{DNS_PORT, NameServer};
use crate::proxy::Proxy;
use crate::{Error, POLL_INTERVAL, datagrams, splice, tls};
use containers::Application;
use manifests::{OWN_S3, Outside, WEB_PORTS, port_of, port_of_any_host};
use nix::sys::socket::{setsockopt, sockopt};
use protocol::Conversation;
use protocol::bus::Accept;
use protocol::handshakes::Handshakes;
use protocol::server_connections::Port;
use protocol::tunnel::Client;
use runtime::log::LimitWarning;
use runtime::{Bus, CallError, Link, Serve};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
use simple_dns::Packet;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinSet, spawn_local};

/// The S3 host name for servers that have bucket access.
pub const S3_HOST: &str = "s3";
/// The S3 port.
pub const S3_PORT: u16 = 3900;
/// The loopback interface index, which link-local addresses need as their scope id.
const LOOPBACK_INDEX: u32 = 1;
/// The number of descriptors reserved for pipes and for the init's own work. Each connection takes
/// two.
const RESERVED_DESCRIPTORS: u64 = 400;
/// The maximum number of attempts to connect to another server while it restarts or wakes up.
const ATTEMPTS_MAX: u32 = 3;

/// For this long after its main port has opened, a program may still be opening its other ports, so
/// their clients wait instead of being refused.
const OTHER_PORTS_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between requests for a listener whose address is in use.
const LISTENER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The ports of a server, and the hosts that it may reach.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Connectivity {
    /// Where the program listens for `web` and other servers.
    pub port: Option<u16>,
    /// The target port of each listener, by grant name.
    pub listeners: BTreeMap<String, container_spec::Port>,
    /// The listeners whose clients use TLS.
    pub tls_listeners: BTreeSet<String>,
    /// The TCP ports on which the server's programs listen, plus declared ports that no outgoing
    /// connection needs.
    pub own_ports: BTreeSet<u16>,
    /// Other servers and [`S3_HOST`], with their ports.
    pub uses: BTreeMap<String, u16>,
    /// Its destinations outside of the cluster, as `HOST:PORT` or `*:PORT`.
    pub hosts: BTreeSet<String>,
    /// Whether it may connect to any web server.
    pub has_internet: bool,
}

pub(crate) struct Network {
    bus: Bus,
    https: Link<Handshakes>,
    granted: Connectivity,
    pub(crate) loopback_clients: LoopbackClients,
    /// Where the program may listen: the loopback address, or a container's address.
    targets: Vec<Ipv4Addr>,
    /// When the main port began to accept connections.
    listening_since: Cell<Instant>,
    name_server: Ipv4Addr,
    hosts: RefCell<Hosts>,
    pub(crate) rights: LiveRights,
    /// One permit per client. Clients beyond the limit wait.
    pub(crate) slots: Arc<Semaphore>,
    slots_max: usize,
    warning: LimitWarning,
    pub(crate) activity: Activity,
    /// Set if the program runs on another node.
    pub(crate) proxy: Option<Rc<Proxy>>,
}

impl Network {
    pub(crate) fn new(
        bus: Bus,
        granted: Connectivity,
        loopback_clients: LoopbackClients,
        application: Option<&Application>,
        proxy: Option<Rc<Proxy>>,
    ) -> Rc<Self> {
        let mut hosts = Hosts::default();
        hosts.own = application.map(Application::hosts).unwrap_or_default();
        let mut targets = vec![Ipv4Addr::LOCALHOST];
        targets.extend(hosts.own.iter().map(|(_, address)| address));
        targets.dedup();
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(1 << 20);
        let slots_max = descriptors.saturating_sub(RESERVED_DESCRIPTORS).max(2) as usize / 2;
        Rc::new(Self {
            https: Link::new(bus.clone(), "https"),
            bus,
            granted,
            loopback_clients,
            targets,
            listening_since: Cell::new(Instant::now()),
            name_server: application.map_or(Ipv4Addr::LOCALHOST, |_| containers::NAME_SERVER),
            hosts: RefCell::new(hosts),
            rights: LiveRights::follow(),
            slots: Arc::new(Semaphore::new(slots_max)),
            slots_max,
            activity: Activity::new(),
            warning: LimitWarning::new(),
            proxy,
        })
    }

    /// Returns when the program accepts connections at its main port, if it has one.
    pub(crate) async fn wait_until_listening(&self) {
        while let Some(port) = self.granted.port
            && self
                .connect_from(Ipv4Addr::LOCALHOST.into(), port)
                .await
                .is_err()
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.listening_since.set(Instant::now());
    }

    /// Returns after `time` without a client. `is_busy`: the server has other work.
    pub(crate) async fn wait_idle(&self, time: Duration, is_busy: impl Fn() -> bool) {
        let is_busy = || is_busy() || self.slots.available_permits() < self.slots_max;
        self.activity
            .wait_idle(time, self.granted.port, is_busy)
            .await;
    }

    /// Whether this client from another node may connect to the program at this port.
    pub(crate) fn accepts(&self, client: Client, port: u16, is_udp: bool) -> bool {
        let is_listener = || {
            self.granted
                .listeners
                .values()
                .any(|one| one.number == port && one.is_udp == is_udp)
        };
        !self.activity.is_stopping()
            && match client {
                Client::At(_) => is_listener() && self.rights.allow(&Right::Listen),
                Client::Web | Client::Server => self.granted.port == Some(port),
            }
    }

    pub(crate) async fn connect_to_program(
        &self,
        client: Client,
        port: u16,
    ) -> io::Result<TcpStream> {
        if let Some(proxy) = &self.proxy {
            return proxy.connect(client, port).await;
        }
        self.activity.record();
        loop {
            let connected = self.connect_as(client, port).await;
            if connected.is_ok() || self.listening_since.get().elapsed() > OTHER_PORTS_TIMEOUT {
                return connected;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn connect_as(&self, client: Client, port: u16) -> io::Result<TcpStream> {
        let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
        for source in self.loopback_clients.sources(client) {
            connected = self.connect_from(source, port).await;
            if connected.is_ok() {
                break;
            }
        }
        connected
    }

    /// Every address is local in this network namespace, so any address can be the source.
    async fn connect_from(&self, source: IpAddr, port: u16) -> io::Result<TcpStream> {
        if let IpAddr::V6(source) = source {
            let source = SocketAddrV6::new(source, 0, 0, LOOPBACK_INDEX).into();
            return connect(
                TcpSocket::new_v6()?,
                source,
                (Ipv6Addr::LOCALHOST, port).into(),
            )
            .await;
        }
        let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
        for target in &self.targets {
            connected = connect(
                TcpSocket::new_v4()?,
                (source, 0).into(),
                (*target, port).into(),
            )
            .await;
            if connected.is_ok() {
                break;
            }
        }
        connected
    }

    /// Serves all listeners of the manifest. A listener is missing from `given` if its address was
    /// in use; it is served once the node has opened it.
    pub(crate) fn serve_listeners(self: &Rc<Self>, given: Vec<(String, OwnedFd)>) -> JoinSet<()> {
        let (mut given, mut tasks) = (BTreeMap::from_iter(given), JoinSet::new());
        for (name, inner) in &self.granted.listeners {
            let (network, name, inner, socket) =
                (self.clone(), name.clone(), *inner, given.remove(name));
            tasks.spawn_local(async move {
                let socket = match socket {
                    Some(socket) => socket,
                    None => network.wait_for_listener(&name).await,
                };
                if let Err(error) = network.serve_listener(&name, inner, socket).await {
                    runtime::error!("cannot serve port {}: {error}", inner.number);
                }
            });
        }
        tasks
    }

    async fn wait_for_listener(&self, name: &str) -> OwnedFd {
        loop {
            if let Ok(socket) = self.bus.listen(name).await {
                return socket;
            }
            tokio::time::sleep(LISTENER_RETRY_DELAY).await;
        }
    }

    /// Passes the clients of the listener with this grant name to the program, until access is
    /// withdrawn. Clients wait while the rights cannot be read.
    async fn serve_listener(
        self: &Rc<Self>,
        name: &str,
        inner: container_spec::Port,
        socket: OwnedFd,
    ) -> io::Result<()> {
        let port = inner.number;
        if inner.is_udp {
            let listener = Rc::new(UdpSocket::from_std(socket.into())?);
            let serve = async || {
                if let Err(error) = datagrams::serve(self, &listener, port).await {
                    runtime::warn!("UDP port {port}: {error}");
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            self.while_listening(serve).await;
            return Ok(());
        }
        let listener = TcpListener::from_std(socket.into())?;
        let has_tls = self.granted.tls_listeners.contains(name);
        let join =
            async move |network: &Self, stream| network.serve_client(stream, port, has_tls).await;
        self.while_listening(async || self.accept(&listener, true, join).await)
            .await;
        Ok(())
    }

    async fn serve_client(&self, client: TcpStream, port: u16, has_tls: bool) -> Result<(), Error> {
        // A client that has already disconnected is not worth logging.
        let Ok(peer) = client.peer_addr() else {
            return Ok(());
        };
        let connect = || self.connect_to_program(Client::At(peer.ip()), port);
        if !has_tls {
            splice::join(client, connect().await?).await;
        } else if let Some(keys) = tls::accept(&self.https, &client).await? {
            let _ = tls::join(client, &keys, connect().await?).await;
        }
        Ok(())
    }

    async fn while_listening(&self, serve: impl AsyncFn()) {
        while self.rights.allow_when_readable(&Right::Listen).await {
            self.rights.while_allowed(&Right::Listen, serve()).await;
        }
    }

    /// Starts the name server, and listens at each port to which the program may connect.
    pub(crate) async fn open_egress(self: &Rc<Self>) -> io::Result<()> {
        let granted = &self.granted;
        let mut ports: BTreeSet<u16> = granted.uses.values().copied().collect();
        ports.extend(WEB_PORTS.into_iter().filter(|_| granted.has_internet));
        ports.extend(granted.hosts.iter().filter_map(|one| port_of(one)));
        let has_egress = granted.has_internet || !granted.hosts.is_empty();
        let has_tcp =
            has_egress && !granted.own_ports.contains(&DNS_PORT) && !ports.contains(&DNS_PORT);
        let resolver = Link::new(self.bus.clone(), "resolver");
        NameServer::start(self.clone(), resolver, self.name_server, has_tcp).await?;
        let ipv4_addresses = ports
            .difference(&granted.own_ports)
            .map(|port| (Ipv4Addr::UNSPECIFIED, *port).into());
        let ipv6_addresses = granted
            .hosts
            .iter()
            .filter_map(|one| one.parse().ok().filter(SocketAddr::is_ipv6));
        for address in ipv4_addresses.chain(ipv6_addresses) {
            let listener = TcpListener::bind::<SocketAddr>(address).await?;
            let network = self.clone();
            spawn_local(async move { network.accept(&listener, false, Self::forward).await });
        }
        Ok(())
    }

    /// Waits until another client may connect.
    pub(crate) async fn take_slot(&self) -> Option<OwnedSemaphorePermit> {
        if self.slots.available_permits() == 0 {
            self.warning.log(format_args!(
                "too many connections for its limit of open files; new clients wait"
            ));
        }
        self.slots.clone().acquire_owned().await.ok()
    }

    /// Serves each connection of a listener. Dropping this future closes them. Only incoming
    /// connections take a slot, so that clients cannot block the program's connections to its
    /// database. The bus limits outgoing connections.
    async fn accept(
        self: &Rc<Self>,
        listener: &TcpListener,
        is_client: bool,
        serve: impl AsyncFn(&Self, TcpStream) -> Result<(), Error> + Copy + 'static,
    ) {
        let mut tasks = JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let slot = if is_client {
                self.take_slot().await
            } else {
                None
            };
            let network = self.clone();
            tasks.spawn_local(async move {
                if let Err(why) = serve(&network, stream).await {
                    runtime::warn!("connection failed: {why}");
                }
                drop(slot);
            });
        }
    }

    async fn forward(&self, stream: TcpStream) -> Result<(), Error> {
        let at = stream.local_addr()?;
        let name = match at {
            _ if self.granted.hosts.contains(&at.to_string()) => None,
            SocketAddr::V4(at) => Some(
                self.hosts
                    .borrow_mut()
                    .name_of(*at.ip())
                    .ok_or_else(|| format!("{at} was not obtained from DNS"))?,
            ),
            SocketAddr::V6(_) => return Err(format!("{at} is not one of its destinations").into()),
        };
        let destination = name
            .as_ref()
            .map_or(at.to_string(), |name| format!("{name}:{}", at.port()));
        let right = match name.filter(|name| self.granted.uses.contains_key(name)) {
            Some(server) => Right::Use(server),
            None => {
                let entries = [destination.clone(), format!("*:{}", at.port())].into_iter();
                let mut rights = entries
                    .filter(|one| self.granted.hosts.contains(one))
                    .map(Right::Connect);
                rights
                    .find(|right| self.rights.allow(right))
                    .unwrap_or(Right::Internet)
            }
        };
        let proxy = async {
            let socket = self.open(&right, &destination).await;
            let socket = socket.map_err(|why| format!("{destination}: {why}"))?;
            splice::join(stream, TcpStream::from_std(socket.into())?).await;
            Ok(())
        };
        let proxy_result = self.rights.while_allowed(&right, proxy).await;
        proxy_result.unwrap_or_else(|| Err(format!("{destination}: access was withdrawn").into()))
    }

    /// Opens an outgoing connection through the bus, which checks the manifest.
    async fn open(&self, right: &Right, destination: &str) -> Result<OwnedFd, Error> {
        let kind = match right {
            Right::Use(name) if name == S3_HOST => {
                return Ok(self.bus.dial(Outside::S3.as_str(), OWN_S3).await?);
            }
            Right::Use(name) => return self.connect_to_server(name).await,
            Right::Connect(_) => Outside::Host,
            _ => Outside::Internet,
        };
        let socket = self.bus.dial(kind.as_str(), destination).await?;
        runtime::info!("connected to {destination}");
        Ok(socket)
    }

    async fn connect_to_server(&self, name: &str) -> Result<OwnedFd, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let server = runtime::Client::<Port>::over(self.bus.open(name, Port::NAME).await?);
            match server.call(&(), &[]).await {
                Err(CallError::NotSent | CallError::Lost) => {}
                answered => return Ok(answered?.1.pop().ok_or("not listening")?),
            }
        }
        Err("it keeps exiting".into())
    }

    /// Whether the program may connect to at least one port of this external host.
    fn may_reach(&self, name: &str) -> bool {
        let is_public = name.contains('.');
        let covers = |entry: &&String| match port_of_any_host(entry) {
            Some(_) => is_public,
            None => entry.rsplit_once(':').is_some_and(|(host, _)| host == name),
        };
        let named = self
            .granted
            .hosts
            .iter()
            .filter(covers)
            .cloned()
            .map(Right::Connect);
        let internet = (self.granted.has_internet && is_public).then_some(Right::Internet);
        named.chain(internet).any(|right| self.rights.allow(&right))
    }

    /// Whether the program may query DNS records for `name`: an allowed host, or a service name
    /// under it, such as `_submission._tcp.HOST`.
    pub(crate) fn may_look_up(&self, name: &str) -> bool {
        let labels = name.split('.').skip_while(|label| label.starts_with('_'));
        self.may_reach(&Vec::from_iter(labels).join("."))
    }

    /// Answers a query about the address of `name`.
    pub(crate) fn add_address(&self, response: &mut Packet<'_>, name: String) {
        let exists = |name: &str| match self.granted.uses.contains_key(name) {
            true => self.rights.allow(&Right::Use(name.into())),
            false => self.may_reach(name),
        };
        self.hosts.borrow_mut().answer(response, name, exists);
    }
}

async fn connect(socket: TcpSocket, from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    // Defers port selection to connect(2), which unlike bind(2) reuses recently closed ports.
    setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
    socket.bind(from)?;
    socket.connect(to).await
}

impl Serve<Port> for Network {
    type Session = Client;

    fn connected(&self, accept: Accept) -> Client {
        match accept.client.as_str() {
            "web" => Client::Web,
            _ => Client::Server,
        }
    }

    async fn answer(&self, client: &Client, (): (), _: Vec<OwnedFd>) -> ((), Vec<OwnedFd>) {
        let Some(port) = self.granted.port else {
            return ((), Vec::new());
        };
        if self.activity.is_stopping() {
            // The caller retries the call after this process has exited.
            std::future::pending::<()>().await;
        }
        let socket = self
            .connect_to_program(*client, port)
            .await
            .and_then(|socket| {
                self.activity.record_passed(socket.local_addr()?.ip());
                socket.into_std()
            });
        ((), socket.into_iter().map(OwnedFd::from).collect())
    }
}
