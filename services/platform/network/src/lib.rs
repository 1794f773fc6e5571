//! network: configures the appliance's addresses, by DHCP or with the fixed addresses in node.toml.
//!
//! Given: `routes` (a route socket), `dhcp` (a UDP socket on the DHCP client port). Serves:
//! nothing. Calls: nobody. A single-threaded poll loop. Like `netfilter`, it has CAP_NET_ADMIN. It
//! creates no sockets, and leaves IPv6 autoconfiguration to the kernel.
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
use netlink_packet_route::AddressFamily;
use packet::Lease;
use protocol::channel::ReceiveBuffer;
use protocol::start::SupervisorMessage;
use routes::{KernelEvent, NetworkLink, Routes};
use runtime::{Given, Heartbeats, Supervisor};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The time after which the node starts without an address. DHCP discovery continues.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of datagrams per loop iteration, so that a flood does not delay heartbeats.
const DATAGRAMS_PER_ITERATION_MAX: usize = 64;
/// The kernel's value for an unlimited lifetime.
const FOREVER: u32 = u32::MAX;

/// Why the network daemon exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The service did not get the grants in its manifest, or its supervisor has died.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The route socket failed.
    #[error("route socket: {0}")]
    Routes(Errno),
    /// poll(2) failed.
    #[error("poll: {0}")]
    Poll(Errno),
}

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The node's name, which is sent to the DHCP server as the host name.
    pub node: String,
    /// Fixed addresses with their prefix lengths. Empty for DHCP.
    pub addresses: Vec<(IpAddr, u8)>,
    /// The default gateways for the fixed addresses.
    pub gateways: Vec<IpAddr>,
    /// Only this interface is used; `None`: any.
    pub interface: Option<String>,
}

/// Takes the sockets, enables the interfaces, and maintains their addresses until the supervisor
/// stops it. The addresses stay after it exits, and the next process takes over those that
/// its settings still allow.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let routes = Routes::new(given.descriptor("routes")?);
    let dhcp = Datagrams(given.descriptor("dhcp")?);
    let supervisor = given.finish()?;
    let seed: [u8; 8] = runtime::random();
    let network = Network {
        routes,
        dhcp,
        settings,
        seed: u64::from_ne_bytes(seed),
        inherited: BTreeMap::new(),
        inherited_fixed: BTreeMap::new(),
        inherited_is_complete: false,
        interfaces: BTreeMap::new(),
        has_address: false,
    };
    network.serve(&supervisor)
}

struct Interface {
    link: NetworkLink,
    /// `None` with fixed addresses.
    client: Option<Client>,
}

struct Network {
    routes: Routes,
    dhcp: Datagrams,
    settings: Settings,
    seed: u64,
    /// The addresses left by a previous process, on interfaces that have no DHCP client yet.
    inherited: BTreeMap<u32, Vec<HeldAddress>>,
    /// The same for fixed addresses, with their prefix lengths.
    inherited_fixed: BTreeMap<u32, Vec<(IpAddr, u8)>>,
    /// Whether `inherited` is complete. Interfaces are configured only afterwards.
    inherited_is_complete: bool,
    interfaces: BTreeMap<u32, Interface>,
    has_address: bool,
}

impl Network {
    fn serve(mut self, supervisor: &Supervisor) -> Result<(), Error> {
        let mut buffer = ReceiveBuffer::new();
        let mut heartbeats = Heartbeats::default();
        let mut ready_by = Some(Instant::now() + READY_TIMEOUT);
        self.routes.request_addresses().map_err(Error::Routes)?;
        loop {
            let heartbeat = heartbeats.send_if_due(supervisor)?;
            if ready_by.is_some_and(|at| self.has_address || at <= Instant::now()) {
                ready_by = None;
                supervisor.ready(if self.has_address {
                    ""
                } else {
                    "no address yet"
                })?;
            }
            self.wait(supervisor, ready_by.unwrap_or(heartbeat).min(heartbeat))?;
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
        self.receive();
        self.tick();
    }

    fn wait(&self, supervisor: &Supervisor, until: Instant) -> Result<(), Error> {
        let descriptors = [supervisor.as_fd(), self.routes.as_fd(), self.dhcp.0.as_fd()];
        let due = self
            .active()
            .filter_map(|one| Some(one.client.as_ref()?.deadline()));
        runtime::wait(descriptors, due.fold(until, Instant::min)).map_err(Error::Poll)
    }

    /// The interfaces with a connected cable.
    fn active(&self) -> impl Iterator<Item = &Interface> {
        self.interfaces.values().filter(|one| one.link.carrier)
    }

    fn handle_event(&mut self, event: KernelEvent) {
        match event {
            KernelEvent::Link(link) => self.handle_link(link),
            KernelEvent::LinkRemoved(index) => {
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
            KernelEvent::FixedAddress { index, ip, prefix } => {
                self.inherited_fixed
                    .entry(index)
                    .or_default()
                    .push((ip, prefix));
            }
            KernelEvent::Neighbour(index, ip) => self.drive(index, |client| {
                let actions = client.handle_conflict(ip, Instant::now());
                if !actions.is_empty() {
                    runtime::warn!("declining {ip}: another host uses it");
                }
                actions
            }),
            KernelEvent::DumpDone if !self.inherited_is_complete => {
                self.inherited_is_complete = true;
                log_error("list interfaces", self.routes.request_links());
            }
            KernelEvent::DumpDone => {}
            KernelEvent::Refused(errno) => runtime::warn!("the kernel refused a request: {errno}"),
        }
    }

    fn handle_link(&mut self, link: NetworkLink) {
        let interface = self.settings.interface.as_ref();
        let is_wanted = interface.is_none_or(|name| *name == link.name);
        if !self.inherited_is_complete {
            return;
        }
        self.remove_stale(&link, is_wanted);
        if !is_wanted {
            return;
        }
        let now = Instant::now();
        let (index, carrier) = (link.index, link.carrier);
        let state = if carrier { "connected" } else { "disconnected" };
        if let Some(known) = self.interfaces.get_mut(&index) {
            let regained = carrier && !known.link.carrier;
            if carrier != known.link.carrier {
                runtime::info!("{} is {state}", link.name);
            }
            known.link = link;
            if let (true, Some(client)) = (regained, &mut known.client) {
                client.link_restored(now);
            }
            return;
        }
        let mac = link.mac.map(|byte| format!("{byte:02x}")).join(":");
        runtime::info!("{} is {mac}, {state}", link.name);
        if !link.up {
            log_error("enable the interface", self.routes.enable(index));
        }
        let is_static = !self.settings.addresses.is_empty();
        let is_first = self.interfaces.is_empty();
        let seed = self.seed ^ u64::from(index);
        let mut inherited = self.inherited.remove(&index).into_iter().flatten();
        let client = (!is_static).then(|| {
            // The first address is the primary one. Removing it would remove the others as well.
            let held = inherited.next();
            Client::new(link.mac, &self.settings.node, held, now, seed)
        });
        let name = link.name.clone();
        self.interfaces.insert(index, Interface { link, client });
        if !is_static {
            self.perform(index, inherited.map(Action::Withdraw).collect());
        }
        // Two interfaces with the same address would not work.
        if is_static && is_first {
            self.add_static_addresses(index, &name);
        }
    }

    /// Removes the addresses and routes that a previous process has configured with other settings.
    fn remove_stale(&mut self, link: &NetworkLink, is_wanted: bool) {
        let (index, settings) = (link.index, &self.settings);
        let mut stale = self.inherited_fixed.remove(&index).unwrap_or_default();
        if !is_wanted || !settings.addresses.is_empty() {
            let leased = self.inherited.remove(&index).into_iter().flatten();
            stale.extend(leased.map(|held| (held.ip.into(), held.prefix)));
        }
        if stale.is_empty() {
            return;
        }
        let gets_fixed = is_wanted && self.interfaces.is_empty();
        stale.retain(|address| !(gets_fixed && settings.addresses.contains(address)));
        for (ip, prefix) in stale {
            runtime::info!("{} no longer has {ip}/{prefix}", link.name);
            log_error(
                "remove the address",
                self.routes.remove_address(index, ip, prefix),
            );
        }
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut gateways = settings.gateways.iter();
            if !(gets_fixed && gateways.any(|one| routes::family(*one) == family)) {
                let removed = self.routes.remove_default_route(index, family);
                log_error("remove the default route", removed);
            }
        }
    }

    fn add_static_addresses(&mut self, index: u32, name: &str) {
        for (ip, prefix) in self.settings.addresses.clone() {
            let added = self.routes.add_address(index, ip, prefix, FOREVER);
            log_error("add the address", added);
            runtime::info!("{name} has {ip}/{prefix} (static)");
        }
        for gateway in self.settings.gateways.clone() {
            let added = self.routes.add_default_route(index, gateway);
            log_error("set the default route", added);
        }
        self.has_address = true;
    }

    fn receive(&mut self) {
        let now = Instant::now();
        for _ in 0..DATAGRAMS_PER_ITERATION_MAX {
            let Some((index, bytes)) = self.dhcp.receive() else {
                return;
            };
            self.drive(index, |client| client.receive(&bytes, now));
        }
    }

    fn tick(&mut self) {
        let now = Instant::now();
        let active: Vec<u32> = self.active().map(|one| one.link.index).collect();
        for index in active {
            self.drive(index, |client| client.tick(now));
        }
    }

    /// Calls `step` on the DHCP client of an interface, and performs the resulting actions.
    fn drive(&mut self, index: u32, step: impl FnOnce(&mut Client) -> Vec<Action>) {
        let interface = self.interfaces.get_mut(&index);
        let actions = interface.and_then(|one| one.client.as_mut()).map(step);
        self.perform(index, actions.unwrap_or_default());
    }

    fn perform(&mut self, index: u32, actions: Vec<Action>) {
        let name = self.interfaces.get(&index);
        let name = name.map_or_else(String::new, |interface| interface.link.name.clone());
        for action in actions {
            match action {
                Action::Send(bytes, to) => self.dhcp.send(index, &bytes, to),
                Action::Probe(ip) => log_error("send an ARP probe", self.routes.probe(index, ip)),
                Action::CheckProbe(ip) => {
                    log_error(
                        "check the ARP probe",
                        self.routes.request_neighbour(index, ip),
                    );
                }
                Action::Configure(lease) => self.configure(index, &name, &lease),
                Action::Withdraw(held) => {
                    runtime::warn!("{name} has lost {}", held.ip);
                    let ip = IpAddr::V4(held.ip);
                    let removed = self.routes.remove_address(index, ip, held.prefix);
                    log_error("remove the address", removed);
                }
            }
        }
    }

    fn configure(&mut self, index: u32, name: &str, lease: &Lease) {
        let (ip, prefix) = (IpAddr::V4(lease.ip), lease.prefix);
        let seconds = lease.lease_seconds;
        let added = self.routes.add_address(index, ip, prefix, seconds);
        log_error("add the address", added);
        let routed = match lease.router {
            Some(router) => self.routes.add_default_route(index, router.into()),
            None => self.routes.remove_default_route(index, AddressFamily::Inet),
        };
        log_error("set the default route", routed);
        let server = lease.server;
        runtime::info!("{name} has {ip}/{prefix} for {seconds} s from {server}");
        self.has_address = true;
    }
}

fn log_error(what: &str, result: Result<(), Errno>) {
    if let Err(errno) = result {
        runtime::warn!("cannot {what}: {errno}");
    }
}
