//! The connections from a server's clients to its programs.

use crate::clients::LoopbackClients;
use crate::control::{LiveRights, Right};
use crate::egress::Outgoing;
use crate::idle::Activity;
use crate::proxy::Proxy;
use crate::routes::{Listener, Routes, Target};
use crate::{Error, POLL_INTERVAL, datagrams, splice, tls};
use containers::network::{Namespace, Topology, shared_names};
use containers::{Application, Supervisor};
use nix::sys::socket::{setsockopt, sockopt};
use protocol::bus::Accept;
use protocol::handshakes::Handshakes;
use protocol::server_connections::Port;
use protocol::tunnel::Client;
use runtime::log::LimitWarning;
use runtime::{Bus, Link, Serve};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::pin::pin;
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
/// The same for a container whose health check shows that it is still starting.
const STARTING_PORTS_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between requests for a listener whose address is in use.
const LISTENER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The ports of a server, and the hosts that it may reach.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Connectivity {
    /// Where its clients go.
    pub routes: Routes,
    /// What it may connect to.
    pub outgoing: Outgoing,
}

pub(crate) struct Network {
    bus: Bus,
    https: Link<Handshakes>,
    granted: Connectivity,
    pub(crate) loopback_clients: LoopbackClients,
    /// Where the programs may listen, each with the namespace that has this address.
    targets: Vec<(Option<Namespace>, IpAddr)>,
    /// When the main port began to accept connections.
    listening_since: Cell<Instant>,
    /// Set before the first client, if the program runs on this node.
    pub(crate) workload: OnceCell<Rc<Supervisor>>,
    pub(crate) rights: LiveRights,
    /// One permit per client. Clients beyond the limit wait.
    slots: Arc<Semaphore>,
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
        let descriptors = descriptors.saturating_sub(granted.routes.socket_count());
        let slots_max = descriptors.saturating_sub(RESERVED_DESCRIPTORS).max(2) as usize / 2;
        Rc::new(Self {
            https: Link::new(bus.clone(), "https"),
            bus,
            granted,
            loopback_clients,
            targets,
            listening_since: Cell::new(Instant::now()),
            workload: OnceCell::new(),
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
        let start = Instant::now();
        while let Some(main) = &self.granted.routes.main
            && self
                .connect_from(self.loopback_clients.own_address().into(), main)
                .await
                .is_err()
        {
            tokio::time::sleep(POLL_INTERVAL.min(start.elapsed() / 2)).await;
        }
        self.listening_since.set(Instant::now());
    }

    /// Returns after `time` without a client. `is_busy`: the server has other work.
    pub(crate) async fn wait_idle(&self, time: Duration, is_busy: impl Fn() -> bool) {
        // The clients of a port range could not start this process again.
        if self.granted.routes.has_range() {
            return std::future::pending().await;
        }
        let is_busy = || is_busy() || self.slots.available_permits() < self.slots_max;
        self.activity.wait_idle(time, is_busy).await;
    }

    /// Whether this client from another node may connect to `target`.
    pub(crate) fn accepts(&self, client: Client, target: &Target, is_udp: bool) -> bool {
        !self.activity.is_stopping()
            && self.granted.routes.allows(client, target, is_udp)
            && (!matches!(client, Client::At(_)) || self.rights.allow(&Right::Listen))
    }

    pub(crate) async fn connect_to_program(
        &self,
        client: Client,
        target: &Target,
    ) -> io::Result<TcpStream> {
        if let Some(proxy) = &self.proxy {
            return proxy.connect(client, target).await;
        }
        self.activity.record();
        loop {
            // Before the attempt, because the port can open right after it.
            let limit = match self.workload.get() {
                Some(all) if all.is_starting(target.container.as_deref()) => STARTING_PORTS_TIMEOUT,
                _ => OTHER_PORTS_TIMEOUT,
            };
            let connected = self.connect_as(client, target).await;
            if connected.is_ok() || self.listening_since.get().elapsed() > limit {
                return connected;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn connect_as(&self, client: Client, target: &Target) -> io::Result<TcpStream> {
        let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
        for source in self.loopback_clients.sources(client) {
            connected = self.connect_from(source, target).await;
            if connected.is_ok() {
                break;
            }
        }
        connected
    }

    /// The IPv4 and IPv6 addresses at which this container, or any that is not internal, may listen.
    pub(crate) fn targets(&self, container: Option<&str>) -> impl Iterator<Item = IpAddr> {
        self.targets.iter().filter_map(move |(namespace, address)| {
            let is_match = namespace.as_ref().is_none_or(|namespace| match container {
                Some(name) => namespace.containers.iter().any(|one| one == name),
                None => !namespace.is_internal,
            });
            is_match.then_some(*address)
        })
    }

    /// Every address is local in this network namespace, so any address can be the source.
    async fn connect_from(&self, source: IpAddr, target: &Target) -> io::Result<TcpStream> {
        let from = match source {
            IpAddr::V4(_) => (source, 0).into(),
            IpAddr::V6(source) => SocketAddrV6::new(source, 0, 0, LOOPBACK_INDEX).into(),
        };
        let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
        let addresses = self.targets(target.container.as_deref());
        for address in addresses.filter(|one| one.is_ipv4() == source.is_ipv4()) {
            connected = connect(from, (address, target.port).into()).await;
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
        for (number, listener) in self.granted.routes.listeners.iter().enumerate() {
            let first = given.remove(&Listener::grant_name(number));
            tasks.spawn_local(self.clone().serve_range(listener.clone(), first));
        }
        tasks
    }

    /// Requests the sockets one at a time, because the bus limits concurrent calls.
    async fn serve_range(self: Rc<Self>, listener: Listener, mut first: Option<OwnedFd>) {
        let (mut tasks, has_tls) = (JoinSet::new(), listener.has_tls);
        for (endpoint, target) in listener.ports() {
            let socket = match first.take() {
                Some(socket) => socket,
                None => match self.wait_for_listener(&endpoint.to_string()).await {
                    Some(socket) => socket,
                    None => break,
                },
            };
            let network = self.clone();
            tasks.spawn_local(async move {
                let served = match endpoint.is_udp {
                    true => network.serve_udp(socket, &target).await,
                    false => network.serve_tcp(socket, &target, has_tls).await,
                };
                if let Err(error) = served {
                    runtime::error!("cannot serve {endpoint}: {error}");
                }
            });
        }
        tasks.join_all().await;
    }

    /// `None` if the right to listen was withdrawn.
    async fn wait_for_listener(&self, address: &str) -> Option<OwnedFd> {
        while self.rights.allow_when_readable(&Right::Listen).await {
            if let Ok(socket) = self.bus.listen(address).await {
                return Some(socket);
            }
            tokio::time::sleep(LISTENER_RETRY_DELAY).await;
        }
        None
    }

    async fn serve_udp(self: &Rc<Self>, socket: OwnedFd, target: &Target) -> io::Result<()> {
        let listener = Rc::new(UdpSocket::from_std(socket.into())?);
        let serve = async || {
            if let Err(error) = datagrams::serve(self, &listener, target).await {
                runtime::warn!("UDP port {}: {error}", target.port);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        self.while_listening(serve).await;
        Ok(())
    }

    async fn serve_tcp(
        self: &Rc<Self>,
        socket: OwnedFd,
        target: &Target,
        has_tls: bool,
    ) -> io::Result<()> {
        let listener = TcpListener::from_std(socket.into())?;
        self.while_listening(async || self.accept(&listener, target, has_tls).await)
            .await;
        Ok(())
    }

    async fn serve_client(
        &self,
        client: TcpStream,
        target: &Target,
        has_tls: bool,
    ) -> Result<(), Error> {
        // A client that has already disconnected is not worth logging.
        let Ok(peer) = client.peer_addr() else {
            return Ok(());
        };
        let connect = || self.connect_to_program(Client::At(peer.ip()), target);
        if !has_tls {
            splice::join(client, connect().await?).await;
        } else if let Some(keys) = tls::accept(&self.https, &client).await? {
            let _ = tls::join(client, &keys, connect().await?).await;
        }
        Ok(())
    }

    /// Serves until access is withdrawn. Clients wait while the rights cannot be read.
    async fn while_listening(&self, serve: impl AsyncFn()) {
        while self.rights.allow_when_readable(&Right::Listen).await {
            self.rights.while_allowed(&Right::Listen, serve()).await;
        }
    }

    /// A slot for a UDP client. One packet holds it for minutes, so a scan of a port range must leave a
    /// quarter of the slots for TCP.
    pub(crate) fn try_take_udp_slot(&self) -> Option<OwnedSemaphorePermit> {
        let slot = self.slots.clone().try_acquire_owned().ok();
        slot.filter(|_| self.slots.available_permits() >= self.slots_max / 4)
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
    async fn accept(self: &Rc<Self>, listener: &TcpListener, target: &Target, has_tls: bool) {
        let mut tasks = JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let slot = self.take_slot().await;
            let (network, target) = (self.clone(), target.clone());
            tasks.spawn_local(async move {
                // After a withdrawal, this task may run before the listener's task closes it.
                let serve = pin!(network.serve_client(stream, &target, has_tls));
                if let Some(Err(why)) = network.rights.while_allowed(&Right::Listen, serve).await {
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
) -> Vec<(Option<Namespace>, IpAddr)> {
    let mut all = Vec::new();
    if let Some(application) = application.filter(|_| is_separate) {
        for namespace in Topology::of(application.definitions()).namespaces() {
            let both = namespace
                .address()
                .map(|at| [at.ipv4().into(), at.ipv6().into()]);
            all.extend(
                both.into_iter()
                    .flatten()
                    .map(|at: IpAddr| (Some(namespace.clone()), at)),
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

    async fn answer(
        &self,
        client: &Client,
        site: Option<String>,
        _: Vec<OwnedFd>,
    ) -> ((), Vec<OwnedFd>) {
        let Some(target) = self.granted.routes.of_call(*client, site.as_deref()) else {
            return ((), Vec::new());
        };
        if self.activity.is_stopping() {
            // The caller retries the call after this process has exited.
            std::future::pending::<()>().await;
        }
        let socket = self
            .connect_to_program(*client, target)
            .await
            .and_then(|socket| {
                self.activity
                    .record_passed(socket.local_addr()?.ip(), target.port);
                socket.into_std()
            });
        ((), socket.into_iter().map(OwnedFd::from).collect())
    }
}
