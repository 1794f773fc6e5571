//! The connections from a server's clients to its programs.

use crate::clients::LoopbackClients;
use crate::control::{LiveRights, Right};
use crate::egress::Outgoing;
use crate::idle::Activity;
use crate::proxy::Proxy;
use crate::{Error, POLL_INTERVAL, datagrams, splice, tls};
use containers::Application;
use containers::network::{Topology, shared_names};
use nix::sys::socket::{setsockopt, sockopt};
use protocol::bus::Accept;
use protocol::handshakes::Handshakes;
use protocol::server_connections::Port;
use protocol::tunnel::Client;
use runtime::log::LimitWarning;
use runtime::{Bus, Link, Serve};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

/// The loopback interface index, which link-local addresses need as their scope id.
const LOOPBACK_INDEX: u32 = 1;
/// The number of descriptors reserved for pipes and for the init's own work. Each connection takes
/// two.
const RESERVED_DESCRIPTORS: u64 = 400;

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
    /// What it may connect to.
    pub outgoing: Outgoing,
}

pub(crate) struct Network {
    bus: Bus,
    https: Link<Handshakes>,
    granted: Connectivity,
    pub(crate) loopback_clients: LoopbackClients,
    /// Where the programs may listen, each with the containers that have this address.
    targets: Vec<(Option<Vec<String>>, IpAddr)>,
    /// When the main port began to accept connections.
    listening_since: Cell<Instant>,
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
        let targets = targets(application, granted.outgoing.has_separate_networks());
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(1 << 20);
        let slots_max = descriptors.saturating_sub(RESERVED_DESCRIPTORS).max(2) as usize / 2;
        Rc::new(Self {
            https: Link::new(bus.clone(), "https"),
            bus,
            granted,
            loopback_clients,
            targets,
            listening_since: Cell::new(Instant::now()),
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
                .connect_from(self.loopback_clients.own_address().into(), port)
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

    /// The IPv4 and IPv6 addresses at which this container, or any, may listen.
    pub(crate) fn targets(&self, container: Option<&str>) -> impl Iterator<Item = IpAddr> {
        self.targets.iter().filter_map(move |(owners, address)| {
            let named = owners.as_ref().zip(container);
            let is_match = named.is_none_or(|(owners, name)| owners.iter().any(|one| one == name));
            is_match.then_some(*address)
        })
    }

    /// Every address is local in this network namespace, so any address can be the source.
    async fn connect_from(&self, source: IpAddr, port: u16) -> io::Result<TcpStream> {
        let from = match source {
            IpAddr::V4(_) => (source, 0).into(),
            IpAddr::V6(source) => SocketAddrV6::new(source, 0, 0, LOOPBACK_INDEX).into(),
        };
        let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
        for target in self
            .targets(None)
            .filter(|target| target.is_ipv4() == source.is_ipv4())
        {
            connected = connect(from, (target, port).into()).await;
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
        self.while_listening(async || self.accept(&listener, join).await)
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

    /// Waits until another client may connect.
    pub(crate) async fn take_slot(&self) -> Option<OwnedSemaphorePermit> {
        if self.slots.available_permits() == 0 {
            self.warning.log(format_args!(
                "too many connections for its limit of open files; new clients wait"
            ));
        }
        self.slots.clone().acquire_owned().await.ok()
    }

    /// Serves each connection of a listener. Dropping this future closes them.
    async fn accept(
        self: &Rc<Self>,
        listener: &TcpListener,
        serve: impl AsyncFn(&Self, TcpStream) -> Result<(), Error> + Copy + 'static,
    ) {
        let mut tasks = JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let slot = self.take_slot().await;
            let network = self.clone();
            tasks.spawn_local(async move {
                if let Err(why) = serve(&network, stream).await {
                    runtime::warn!("connection failed: {why}");
                }
                drop(slot);
            });
        }
    }
}

/// In a shared network, an address belongs to no container in particular.
fn targets(
    application: Option<&Application>,
    is_separate: bool,
) -> Vec<(Option<Vec<String>>, IpAddr)> {
    let mut all = Vec::new();
    if let Some(application) = application.filter(|_| is_separate) {
        for namespace in Topology::of(application.definitions()).namespaces() {
            let both = namespace
                .address()
                .map(|at| [at.ipv4().into(), at.ipv6().into()]);
            let owners = Some(namespace.containers.clone());
            all.extend(
                both.into_iter()
                    .flatten()
                    .map(|at: IpAddr| (owners.clone(), at)),
            );
        }
        return all;
    }
    all.extend([
        (None, Ipv4Addr::LOCALHOST.into()),
        (None, Ipv6Addr::LOCALHOST.into()),
    ]);
    let names = application.into_iter().flat_map(shared_names);
    all.extend(names.map(|(_, at)| (None, at.into())));
    all.dedup();
    all
}

async fn connect(from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = match to {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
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
