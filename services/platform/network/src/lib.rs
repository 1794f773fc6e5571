//! network: configures the appliance's addresses, by DHCP or with the fixed addresses in node.toml.
//!
//! Given: `routes` (a route socket), `dhcp` (a UDP socket on the DHCP client port). Serves and
//! calls nobody. A single-threaded poll loop. Like `netfilter`, it has
//! CAP_NET_ADMIN. Absent: the creation of sockets, and IPv6 autoconfiguration, which the kernel
//! performs.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod datagrams;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod lease;
mod packet;
mod routes;
#[cfg(any(test, feature = "fuzz"))]
mod samples;
#[cfg(test)]
mod wire_tests;

use datagrams::Datagrams;
use lease::{Action, Client, HeldAddress};
use packet::Lease;
use protocol::channel::ReceiveBuffer;
use protocol::start::{HEARTBEAT_MS, SupervisorMessage};
use routes::{KernelEvent, NetworkLink, Routes};
use runtime::{Given, Supervisor};
use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// The time after which the node starts without an address. The search for one continues.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// The maximum number of datagrams per turn of the loop, so that a flood does not delay heartbeats.
const DATAGRAMS_PER_TURN_MAX: usize = 64;
/// The kernel's value for an unlimited lifetime.
const FOR_EVER: u32 = u32::MAX;

/// Why the network daemon exits.
#[derive(Debug)]
pub enum Error {
    /// It did not get the grants of its manifest, or its supervisor has died.
    Runtime(runtime::Error),
    /// getrandom(2) failed.
    Random(Errno),
    /// The route socket failed.
    Routes(Errno),
    /// poll(2) failed.
    Poll(Errno),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Runtime(error) => error.fmt(f),
            Self::Random(errno) => write!(f, "getrandom: {errno}"),
            Self::Routes(errno) => write!(f, "route socket: {errno}"),
            Self::Poll(errno) => write!(f, "poll: {errno}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<runtime::Error> for Error {
    fn from(error: runtime::Error) -> Self {
        Self::Runtime(error)
    }
}

/// Takes the sockets, enables the interfaces, and maintains their addresses until the supervisor
/// sends a stop order. The addresses stay after its exit, and the next process takes them over.
pub fn run(mut given: Given) -> Result<(), Error> {
    let routes = Routes::new(given.descriptor("routes")?);
    let dhcp = Datagrams::new(given.descriptor("dhcp")?);
    let static_config = StaticConfig {
        addresses: words(&mut given, "addresses", parse_address)?,
        gateways: words(&mut given, "gateways", |word| word.parse().ok())?,
        interface: given.setting("interface")?,
    };
    let host = given.setting("node")?;
    let supervisor = given.finish()?;
    let mut seed = [0; 8];
    getrandom(&mut seed, GetRandomFlags::empty()).map_err(Error::Random)?;
    let network = Network {
        routes,
        dhcp,
        static_config,
        host,
        seed: u64::from_ne_bytes(seed),
        inherited: BTreeMap::new(),
        inherited_is_complete: false,
        interfaces: BTreeMap::new(),
        settled: false,
    };
    network.serve(&supervisor)
}

/// Parses the words of a setting.
fn words<T>(
    given: &mut Given,
    name: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let text = given.setting(name)?;
    let parsed: Option<Vec<T>> = text.split_whitespace().map(parse).collect();
    parsed.ok_or(Error::Runtime(runtime::Error::Setting(name.into(), text)))
}

fn parse_address(word: &str) -> Option<(IpAddr, u8)> {
    let (ip, prefix) = word.split_once('/')?;
    Some((ip.parse().ok()?, prefix.parse().ok()?))
}

/// The static configuration from node.toml.
struct StaticConfig {
    /// Fixed addresses. Empty for DHCP.
    addresses: Vec<(IpAddr, u8)>,
    gateways: Vec<IpAddr>,
    /// The name of the interface. Empty for any.
    interface: String,
}

struct Interface {
    link: NetworkLink,
    /// `None` with fixed addresses.
    client: Option<Client>,
}

struct Network {
    routes: Routes,
    dhcp: Datagrams,
    static_config: StaticConfig,
    host: String,
    seed: u64,
    /// The addresses that a former process has left on interfaces without a client so far.
    inherited: BTreeMap<u32, Vec<HeldAddress>>,
    /// Whether `inherited` is complete. Interfaces are configured only afterwards.
    inherited_is_complete: bool,
    interfaces: BTreeMap<u32, Interface>,
    settled: bool,
}

impl Network {
    fn serve(mut self, supervisor: &Supervisor) -> Result<(), Error> {
        let mut buffer = ReceiveBuffer::new();
        let started = Instant::now();
        let (mut beat, mut said_ready) = (started, false);
        self.routes.request_addresses().map_err(Error::Routes)?;
        loop {
            let now = Instant::now();
            if beat <= now {
                supervisor.alive()?;
                beat = now + Duration::from_millis(HEARTBEAT_MS);
            }
            if !said_ready && (self.settled || now >= started + SETTLED_AFTER) {
                said_ready = true;
                let about = if self.settled {
                    ""
                } else {
                    "without an address yet"
                };
                supervisor.ready(about)?;
            }
            self.wait(supervisor, beat)?;
            while let Some((order, _)) = supervisor.order(&mut buffer)? {
                if order == SupervisorMessage::Stop {
                    return Ok(());
                }
            }
            self.process_pending();
        }
    }

    /// Handles pending events and everything that is due. Never waits.
    fn process_pending(&mut self) {
        for event in self.routes.events() {
            self.handle_event(event);
        }
        self.listen();
        self.turn();
    }

    fn wait(&self, supervisor: &Supervisor, beat: Instant) -> Result<(), Error> {
        let descriptors = [supervisor.as_fd(), self.routes.as_fd(), self.dhcp.as_fd()];
        let due = self
            .active()
            .filter_map(|one| Some(one.client.as_ref()?.deadline()));
        runtime::wait(descriptors, due.fold(beat, Instant::min)).map_err(Error::Poll)
    }

    /// The interfaces with a connected cable.
    fn active(&self) -> impl Iterator<Item = &Interface> {
        self.interfaces.values().filter(|one| one.link.carrier)
    }

    fn handle_event(&mut self, event: KernelEvent) {
        match event {
            KernelEvent::Link(link) => self.handle_link(link),
            KernelEvent::Gone(index) => {
                if let Some(gone) = self.interfaces.remove(&index) {
                    runtime::warn!("{} was removed", gone.link.name);
                }
            }
            KernelEvent::Address {
                index,
                ip,
                prefix,
                seconds,
            } => {
                let until = Instant::now() + Duration::from_secs(seconds.into());
                let held = HeldAddress { ip, prefix, until };
                self.inherited.entry(index).or_default().push(held);
            }
            KernelEvent::Neighbour(index, ip) => {
                let client = self.interfaces.get_mut(&index);
                let client = client.and_then(|interface| interface.client.as_mut());
                let actions = client.map(|client| client.handle_conflict(ip, Instant::now()));
                if actions.as_ref().is_some_and(|actions| !actions.is_empty()) {
                    runtime::warn!("another host uses {ip}, so this node declines it");
                }
                self.perform(index, actions.unwrap_or_default());
            }
            KernelEvent::Listed if !self.inherited_is_complete => {
                self.inherited_is_complete = true;
                let asked = self.routes.request_links();
                self.log_error("the list of interfaces", asked);
            }
            KernelEvent::Listed => {}
            KernelEvent::Refused(errno) => runtime::warn!("the kernel refused a request: {errno}"),
        }
    }

    fn handle_link(&mut self, link: NetworkLink) {
        let is_wanted =
            self.static_config.interface.is_empty() || self.static_config.interface == link.name;
        if !is_wanted || !self.inherited_is_complete {
            return;
        }
        let now = Instant::now();
        let (index, carrier) = (link.index, link.carrier);
        if let Some(known) = self.interfaces.get_mut(&index) {
            let regained = carrier && !known.link.carrier;
            if carrier != known.link.carrier {
                let what = if carrier {
                    "is connected"
                } else {
                    "is disconnected"
                };
                runtime::info!("{} {what}", link.name);
            }
            known.link = link;
            if let (true, Some(client)) = (regained, &mut known.client) {
                client.link_restored(now);
            }
            return;
        }
        let [a, b, c, d, e, f] = link.mac;
        runtime::info!(
            "{} is {a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}, {}",
            link.name,
            if carrier {
                "connected"
            } else {
                "not connected yet"
            }
        );
        if !link.up {
            let raised = self.routes.enable(index);
            self.log_error("enabling the interface", raised);
        }
        let is_fixed = !self.static_config.addresses.is_empty();
        let is_first = self.interfaces.is_empty();
        let seed = self.seed ^ u64::from(index);
        let mut inherited = self
            .inherited
            .remove(&index)
            .unwrap_or_default()
            .into_iter();
        let client = (!is_fixed).then(|| {
            // The first address is the primary one. Removing it would remove the others as well.
            let held = inherited.next();
            Client::new(link.mac, &self.host, held, now, seed)
        });
        let name = link.name.clone();
        self.interfaces.insert(index, Interface { link, client });
        if !is_fixed {
            self.perform(index, inherited.map(Action::Withdraw).collect());
        }
        // Two interfaces with the same address would not work.
        if is_fixed && is_first {
            self.fix_addresses(index, &name);
        }
    }

    fn fix_addresses(&mut self, index: u32, name: &str) {
        for (ip, prefix) in self.static_config.addresses.clone() {
            let added = self.routes.add_address(index, ip, prefix, FOR_EVER);
            self.log_error("the address", added);
            runtime::info!("{name} has {ip}/{prefix}, as node.toml says");
        }
        for gateway in self.static_config.gateways.clone() {
            let added = self.routes.add_default_route(index, gateway);
            self.log_error("the default route", added);
        }
        self.settled = true;
    }

    fn listen(&mut self) {
        let now = Instant::now();
        for _ in 0..DATAGRAMS_PER_TURN_MAX {
            let Some((index, bytes)) = self.dhcp.receive() else {
                return;
            };
            let client = self.interfaces.get_mut(&index);
            let client = client.and_then(|interface| interface.client.as_mut());
            let actions = client.map(|client| client.receive(&bytes, now));
            self.perform(index, actions.unwrap_or_default());
        }
    }

    fn turn(&mut self) {
        let now = Instant::now();
        let active: Vec<u32> = self.active().map(|one| one.link.index).collect();
        for index in active {
            let client = self.interfaces.get_mut(&index);
            let client = client.and_then(|interface| interface.client.as_mut());
            let actions = client.map(|client| client.turn(now));
            self.perform(index, actions.unwrap_or_default());
        }
    }

    fn perform(&mut self, index: u32, actions: Vec<Action>) {
        let name = self.interfaces.get(&index);
        let name = name.map_or_else(String::new, |interface| interface.link.name.clone());
        for action in actions {
            match action {
                Action::Send(bytes, to) => self.dhcp.send(index, &bytes, to),
                Action::Probe(ip) => {
                    let asked = self.routes.probe(index, ip);
                    self.log_error("address conflict detection", asked);
                }
                Action::CheckProbe(ip) => {
                    let asked = self.routes.request_neighbour(index, ip);
                    self.log_error("address conflict detection", asked);
                }
                Action::Configure(lease) => self.configure(index, &name, &lease),
                Action::Withdraw(held) => {
                    runtime::warn!("{name} has lost {}", held.ip);
                    let ip = IpAddr::V4(held.ip);
                    let removed = self.routes.remove_address(index, ip, held.prefix);
                    self.log_error("removing the address", removed);
                }
            }
        }
    }

    fn configure(&mut self, index: u32, name: &str, lease: &Lease) {
        let (ip, prefix) = (IpAddr::V4(lease.ip), lease.prefix);
        let seconds = lease.lease_seconds;
        let added = self.routes.add_address(index, ip, prefix, seconds);
        self.log_error("the address", added);
        let routed = match lease.router {
            Some(router) => self.routes.add_default_route(index, router.into()),
            None => self.routes.remove_default_route(index),
        };
        self.log_error("the default route", routed);
        let server = lease.server;
        runtime::info!("{name} has {ip}/{prefix} for {seconds} s from {server}");
        self.settled = true;
    }

    fn log_error(&self, what: &str, result: Result<(), Errno>) {
        if let Err(errno) = result {
            runtime::warn!("{what}: {errno}");
        }
    }
}
