//! portmap: sets up port forwarding for https, the mesh and applications from the home router to
//! this node, and keeps it active.
//!
//! Given: `door` (the `console` service queries the open ports), `bus` (restricted to sockets to
//! the router) and `nonce` (a file that stores the PCP secret). Serves:
//! `protocol::port_forwarding`. It is a separate process because the router's responses are
//! untrusted. It speaks UPnP, PCP and NAT-PMP, in this order. The protocols are implemented here,
//! because the existing libraries all open their own sockets. IPv6 firewall control over UPnP is
//! not supported, because it accepts calls only over IPv6. Mappings are not removed at shutdown: a
//! restarting node needs them again, and the router expires them automatically.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod applications;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod http;
mod nonce;
mod port_control;
mod port_control_client;
mod resets;
mod router;
mod upnp;
mod upnp_client;

pub use applications::ApplicationPorts;

use applications::Applications;
use nonce::Secret;
use protocol::addresses::is_private_address;
use protocol::bus::Accept;
use protocol::port_forwarding::{ListPorts, PortMapping, PortProblem, Ports};
use router::{History, Router};
use runtime::{Bus, Conversations, Given, Serve};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::sleep;

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The lifetime of a port mapping unless it is renewed. Routers do not let a host delete the
/// mappings of another, so the ports of a failed node are unusable for this long. It is the
/// shortest lifetime that MiniUPnPd grants by PCP.
const LEASE_S: u32 = 120;
/// The interval between rounds of requests. A mapping survives two failed rounds.
const RENEW_INTERVAL: Duration = Duration::from_secs(LEASE_S as u64 / 4);
/// The kind of address in the manifest's `dials` section.
const KIND: &str = "router";
/// The longest datagram: PCP's limit is 1,100 bytes, and a UPnP search response fits in one packet.
const DATAGRAM_BYTES_MAX: usize = 1_500;

/// An external port on the router, and the local port to which it is forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    external: u16,
    internal: u16,
    transport: Transport,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Transport {
    Tcp,
    Udp,
}

impl Transport {
    fn name(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        }
    }
}

/// What happens to a mapping that the router grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lease {
    /// It lasts for [`LEASE_S`], or permanently if the router supports nothing else.
    Keep,
    /// It lasts for this many seconds.
    Expiring(u32),
    /// It is deleted at once.
    Probe,
}

impl Lease {
    fn seconds(self) -> u32 {
        match self {
            Self::Keep | Self::Probe => LEASE_S,
            Self::Expiring(seconds) => seconds,
        }
    }
}

/// A port mapping that the router has created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mapping {
    external: u16,
    /// The router's public address; unspecified if it has not reported one.
    public: IpAddr,
}

/// Why a port is not open.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Failure {
    /// This host has no router, or its gateway has a public address.
    NoRouter,
    /// The router does not respond.
    NoResponse,
    /// The router does not support the protocol.
    Unsupported,
    /// The port is forwarded to another device in the LAN.
    Taken,
    /// The port is taken or forbidden; the router does not say which.
    Unavailable,
    /// The router forbids ports below 1024.
    LowPort,
    /// This node has closed the port: see [`ListPorts::Release`].
    Released,
    /// There is another router between this host and the one that responded.
    DoubleNat,
    /// Any other failure. The text completes a sentence that starts with "the router".
    Other(String),
}

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// Each external port, with the listener to which it is forwarded.
    pub ports: Vec<(u16, SocketAddr)>,
    /// The external UDP port for HTTP/3, with the socket to which it is forwarded.
    pub http3: Option<(u16, SocketAddr)>,
    /// The TCP listener for other nodes. The external port has the same number.
    pub mesh: Option<SocketAddr>,
    /// The UDP socket for other nodes. The external port has the same number.
    pub gossip: Option<SocketAddr>,
    /// The listeners of applications. This is the only setting that can change at runtime.
    pub applications: Vec<ApplicationPorts>,
}

impl Settings {
    /// Whether there is anything to forward.
    pub fn has_ports(&self) -> bool {
        !self.ports.is_empty() || self.mesh.is_some() || !self.applications.is_empty()
    }
}

/// Takes the descriptors, and keeps the ports open until the supervisor stops the process.
///
/// # Errors
/// A grant of its manifest is missing, or its supervisor or the bus has exited.
pub fn run(mut given: Given, settings: Settings) -> Result<(), runtime::Error> {
    let door = given.channel("door")?;
    let bus = given.channel("bus")?;
    let secret = Secret::load(given.descriptor("nonce").ok().map(Into::into));
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let ports = settings.ports.iter();
        let ports = ports.map(|(port, at)| format!("{port}={at}"));
        supervisor.ready(Vec::from_iter(ports).join(" "))?;
        let state = Rc::new(State {
            applications: Applications::new(settings.applications.clone()),
            bus,
            secret,
            settings,
            history: Mutex::default(),
            last: RefCell::default(),
            optional_results: RefCell::default(),
            released_at: Cell::default(),
        });
        tokio::task::spawn_local(state.clone().keep_open());
        let update = |mut given: Given| {
            let settings: Settings = given.parsed_with(manifests::ENCODED_SETTINGS, |text| {
                serde_json::from_str(text)
            })?;
            state.applications.replace(settings.applications);
            Ok(())
        };
        let conversations = Conversations::of::<Ports, _>(state.clone());
        let (applications, is_released) = (&state.applications, || state.is_released());
        tokio::select! {
        never = applications.keep_open(&state.bus, &state.secret, is_released) => match never {},
        Err(error) = runtime::answer_door(door, conversations) => Err(error),
        stopped = runtime::supervise_with_updates(&supervisor, || true, update) => stopped,
        }
    })
}

struct State {
    applications: Applications,
    bus: Bus,
    secret: Secret,
    settings: Settings,
    /// Locked during a round of requests.
    history: Mutex<History>,
    /// The result of the last request for each https port.
    last: RefCell<Vec<PortMapping>>,
    /// The result of the last request for each mesh or HTTP/3 port.
    optional_results: RefCell<BTreeMap<Port, PortMapping>>,
    /// The time of the last [`ListPorts::Release`].
    released_at: Cell<Option<Instant>>,
}

impl Serve<Ports> for State {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        call: ListPorts,
        _: Vec<OwnedFd>,
    ) -> (Vec<PortMapping>, Vec<OwnedFd>) {
        let ports = match call {
            ListPorts::Last => self.last.borrow().clone(),
            ListPorts::Fresh => {
                self.applications.renew_soon();
                self.history.lock().await.probe = None;
                self.renew().await;
                self.last.borrow().clone()
            }
            ListPorts::Release => {
                let was_released = self.is_released();
                self.released_at.set(Some(Instant::now()));
                if !was_released {
                    self.applications.renew_soon();
                    self.renew().await;
                }
                self.last.borrow().clone()
            }
            ListPorts::Replicated => self.applications.replicated(),
            ListPorts::Mesh => {
                let results = self.optional_results.borrow();
                let tcp = results
                    .iter()
                    .filter(|(port, _)| port.transport == Transport::Tcp);
                tcp.map(|(_, status)| status.clone()).collect()
            }
        };
        (ports, Vec::new())
    }
}

impl State {
    fn is_released(&self) -> bool {
        let released_at = self.released_at.get();
        released_at.is_some_and(|at| at.elapsed() < RENEW_INTERVAL)
    }

    /// Opens or renews a port, or closes it if it is released. Those of the mesh stay open, because
    /// this node may relay for others.
    async fn request(&self, router: &mut Router<'_>, port: Port) -> Result<(), Failure> {
        let mut mesh = self.settings.mesh.iter().chain(&self.settings.gossip);
        if self.is_released() && mesh.all(|socket| socket.port() != port.external) {
            router.close(port).await;
            return Err(Failure::Released);
        }
        router.open(port, Lease::Keep).await
    }

    async fn keep_open(self: Rc<Self>) {
        loop {
            self.renew().await;
            let delay = self.history.lock().await.take_delay(RENEW_INTERVAL);
            sleep(delay).await;
        }
    }

    async fn renew(&self) {
        let mut history = self.history.lock().await;
        let mut router = Router::connect(&self.bus, &self.secret, &mut history).await;
        self.renew_https(&mut router).await;
        let same_number = |socket: Option<SocketAddr>| socket.map(|at| (at.port(), at));
        for (user, transport, forwarding) in [
            ("the mesh", Transport::Tcp, same_number(self.settings.mesh)),
            (
                "the mesh",
                Transport::Udp,
                same_number(self.settings.gossip),
            ),
            ("HTTP/3", Transport::Udp, self.settings.http3),
        ] {
            if let Some((external, socket)) = forwarding {
                let port = Port {
                    external,
                    internal: socket.port(),
                    transport,
                };
                self.renew_optional(&mut router, port, socket.ip(), user)
                    .await;
            }
        }
    }

    /// A failure is only logged, because nodes and browsers have other paths.
    async fn renew_optional(&self, router: &mut Router<'_>, port: Port, ip: IpAddr, user: &str) {
        let number = port.external;
        // An IPv6 firewall does not translate ports.
        if ip.is_ipv6() && port.external == port.internal {
            router.open_firewall(port, ip, Lease::Keep).await;
        }
        // The router forwards to this host's address in its network. If the socket has another
        // address, such as that of a VPN, the mapping would expose some other program.
        if !ip.is_unspecified() && Some(ip) != router.own_address() {
            return;
        }
        let result = self.request(router, port).await;
        let status = port_status(port, router.public_address(), result);
        let line = match &status.problem {
            None => "is forwarded to this node".to_owned(),
            Some(problem) => format!("is not forwarded: {problem}"),
        };
        if self
            .optional_results
            .borrow_mut()
            .insert(port, status.clone())
            != Some(status)
        {
            runtime::info!("{} port {number} of {user} {line}", port.transport.name());
        }
    }

    async fn renew_https(&self, router: &mut Router<'_>) {
        let mut all = Vec::new();
        for (external, listener) in &self.settings.ports {
            let port = Port {
                external: *external,
                internal: listener.port(),
                transport: Transport::Tcp,
            };
            let result = self.request(router, port).await;
            let mut opened = port_status(port, router.public_address(), result);
            opened.was_forgotten = opened.problem.is_none() && router.history.resets.is_recent();
            all.push(opened);
            // An IPv6 firewall does not translate ports.
            if listener.is_ipv6()
                && port.external == port.internal
                && let Some(own) = router.open_firewall(port, listener.ip(), Lease::Keep).await
            {
                all.push(port_status(port, Some(own), Ok(())));
            }
        }
        let before = self.last.replace(all.clone());
        for port in all.iter().filter(|port| !before.contains(port)) {
            match (&port.problem, port.public) {
                (Some(problem), _) => runtime::warn!("port {}: {problem}", port.port),
                (None, Some(public)) => {
                    runtime::info!("port {} of {public} is forwarded to this node", port.port)
                }
                (None, None) => runtime::info!("port {} is forwarded to this node", port.port),
            }
        }
    }
}

fn port_status(port: Port, public: Option<IpAddr>, result: Result<(), Failure>) -> PortMapping {
    let problem = match result {
        _ if public.is_some_and(is_private_address) => Some(PortProblem::SharedAddress),
        Ok(()) => None,
        Err(Failure::NoRouter) => Some(PortProblem::NoRouter),
        Err(Failure::NoResponse | Failure::Unsupported) => Some(PortProblem::Silent),
        Err(Failure::Taken | Failure::Unavailable) => Some(PortProblem::Taken),
        Err(Failure::LowPort) => Some(PortProblem::LowPort),
        Err(Failure::Released) => Some(PortProblem::Released),
        Err(Failure::DoubleNat) => Some(PortProblem::SharedAddress),
        Err(Failure::Other(why)) => Some(PortProblem::Refused(why)),
    };
    PortMapping {
        port: port.external,
        is_udp: port.transport == Transport::Udp,
        public,
        problem,
        was_forgotten: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_router_address_is_unreachable() {
        let opened = |public: [u8; 4]| port_status(fuzz::PORT, Some(public.into()), Ok(())).problem;
        assert_eq!(opened([9, 9, 0, 7]), None);
        for shared in [
            [192, 168, 0, 2],
            [10, 0, 0, 2],
            [100, 64, 3, 4],
            [172, 20, 0, 1],
        ] {
            assert_eq!(
                opened(shared),
                Some(PortProblem::SharedAddress),
                "{shared:?}"
            );
        }
        let without_address = port_status(fuzz::PORT, None, Ok(()));
        assert_eq!(without_address.problem, None);
    }
}
