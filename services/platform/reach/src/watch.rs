//! The periodic checks: discovers each site's addresses, updates the DNS records, and tests the
//! hosts.

use crate::Settings;
use crate::homes::{Homes, router_ports};
use crate::members::{Asked, Members};
use crate::visitor::KIND;
use futures_util::future::join_all;
use outside::OutsideDatagrams;
use protocol::addresses::is_public_address;
use protocol::bus::Accept;
use protocol::dns_records::{ADDRESSES, Records, RecordsCall};
use protocol::port_forwarding::{ListPorts, PortProblem, Ports};
use protocol::reach::{Obstacle, Reach, ReachAnswer, ReachCall, Routes, Test, Visit};
use protocol::resolver::Source;
use runtime::{Bus, Link, Serve};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The time in which another node learns this node's domains, and its `https` their routes.
const ROUTE_DELAY: Duration = REFRESH_INTERVAL.saturating_add(Duration::from_secs(2));
/// Allows two tests within a result's ten-minute validity period.
const TEST_INTERVAL: Duration = Duration::from_secs(240);
/// The delay after a test that has found a problem.
const RETEST_DELAY: Duration = Duration::from_secs(30);
/// DNS providers block clients that retry updates more often than this.
const UPDATE_RETRY_DELAY: Duration = Duration::from_secs(600);
const UPDATE_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// The maximum length of this site's address history.
const PAST_ADDRESSES_MAX: usize = 8;

/// The last DNS update of one domain.
struct Update {
    addresses: Vec<IpAddr>,
    next_at: Instant,
    error: Option<Obstacle>,
}

/// Whether this node must write a domain's records now. `last` is its previous update.
fn is_due(homes: &Homes, domain: &String, last: Option<&Update>, should_retry: bool) -> bool {
    let Some(last) = last else {
        return homes.is_updater(domain);
    };
    let has_changed = last.addresses != homes.records(domain);
    match homes.is_updater(domain) {
        true => {
            has_changed || last.next_at <= Instant::now() || (should_retry && last.error.is_some())
        }
        // This node may have seen too few others, as after its start. The node that replaces it
        // would not know that the records have changed.
        false => homes.is_majority && has_changed,
    }
}

pub(crate) struct Watch {
    settings: Settings,
    bus: Bus,
    members: Rc<Members>,
    portmap: Link<Ports>,
    names: Link<Records>,
    homes: RefCell<Homes>,
    routes: RefCell<Routes>,
    /// The last update of each domain. Locked during a check, so that an older view never
    /// overwrites a newer one.
    updates: Mutex<BTreeMap<String, Update>>,
    /// This site's address history, newest first.
    past_addresses: RefCell<VecDeque<IpAddr>>,
    last: RefCell<Vec<Test>>,
}

impl Watch {
    pub(crate) fn new(bus: &Bus, settings: Settings, members: Rc<Members>) -> Self {
        Self {
            settings,
            bus: bus.clone(),
            members,
            portmap: Link::new(bus.clone(), "portmap"),
            names: Link::in_scope(bus.clone(), "names", ADDRESSES),
            homes: RefCell::default(),
            routes: RefCell::default(),
            updates: Mutex::default(),
            past_addresses: RefCell::default(),
            last: RefCell::default(),
        }
    }

    pub(crate) async fn run(self: Rc<Self>) {
        self.refresh(ListPorts::Fresh, Asked::All).await;
        let (mut tested, mut next) = (Homes::default(), Instant::now());
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            // A test needs the current addresses of all nodes.
            let is_test_due = next <= Instant::now();
            let asked = match is_test_due {
                true => Asked::All,
                false => Asked::Needed,
            };
            let homes = self.refresh(ListPorts::Last, asked).await;
            if homes != tested || is_test_due {
                let tests = self.test_own(&homes).await;
                next = match tests.iter().all(|test| test.obstacles.is_empty()) {
                    true => Instant::now() + TEST_INTERVAL,
                    false => Instant::now() + RETEST_DELAY,
                };
                tested = homes;
            }
        }
    }

    /// Discovers the sites, and updates the DNS records to point to them.
    async fn refresh(&self, ports: ListPorts, asked: Asked) -> Homes {
        let mut updates = self.updates.lock().await;
        self.members.own_services.check().await;
        self.find_own_addresses(ports).await;
        let Some(homes) = self.members.homes(asked).await else {
            return self.homes.borrow().clone();
        };
        let before = self.homes.replace(homes.clone());
        self.routes.replace(homes.routes(self.routes.take()));
        if self.settings.opens_ports && homes.is_replaceable() {
            // It is repeated at each refresh.
            let _ = self.portmap.repeat(&ListPorts::Release).await;
        }
        let routed_at = Instant::now() + ROUTE_DELAY;
        let should_retry = ports == ListPorts::Fresh;
        for domain in homes.domains() {
            if is_due(&homes, domain, updates.get(domain), should_retry) {
                if homes.has_new_proxy(domain, &before) {
                    tokio::time::sleep_until(routed_at.into()).await;
                }
                updates.insert(domain.clone(), self.update(&homes, domain).await);
            }
        }
        updates.retain(|domain, _| homes.is_updater(domain));
        homes
    }

    async fn update(&self, homes: &Homes, domain: &String) -> Update {
        let addresses = homes.records(domain);
        let kept = match self.records_to_keep(homes, domain, &addresses).await {
            Ok(kept) => kept,
            Err(why) => {
                let error = format!(
                    "the public IPv4 address is unknown, and {why}; use --open-ports or --public-address"
                );
                return Update {
                    addresses,
                    next_at: Instant::now() + RETEST_DELAY,
                    error: Some(Obstacle::UpdateFailed(error)),
                };
            }
        };
        let call = RecordsCall::Addresses {
            domain: domain.into(),
            addresses: [kept, addresses.clone()].concat(),
        };
        let error = match self.names.repeat(&call).await {
            Ok((answer, _)) => answer.err().map(|error| match error.has_stopped {
                true => Obstacle::UpdatesStopped(error.why),
                false => Obstacle::UpdateFailed(error.why),
            }),
            Err(error) => Some(Obstacle::UpdateFailed(format!("names: {error}"))),
        };
        // If the address is unknown, only the provider can detect a change, so update more often.
        let next_at = match error.is_none() && !addresses.is_empty() {
            true => Instant::now() + UPDATE_INTERVAL,
            false => Instant::now() + UPDATE_RETRY_DELAY,
        };
        Update {
            addresses,
            next_at,
            error,
        }
    }

    /// An update replaces the records of both families. If the IPv4 address is unknown, the update
    /// must therefore repeat the current A records.
    async fn records_to_keep(
        &self,
        homes: &Homes,
        domain: &String,
        addresses: &[IpAddr],
    ) -> Result<Vec<IpAddr>, String> {
        if !homes.is_ipv4_unknown(domain, addresses) {
            return Ok(Vec::new());
        }
        let host = format!("s3.{domain}");
        let current = self.members.resolve_locally(host.clone(), Source::DnsIpv4);
        let mut current = current
            .await
            .map_err(|why| format!("a lookup failed: {why}"))?;
        // A local name server may hide the public records.
        if !current.iter().all(|address| is_public_address(*address)) {
            return Err(format!("{host} has a private address in this network"));
        }
        // Drop addresses that belong to a known node: they were left out of `addresses` because
        // their port is closed.
        current.retain(|address| homes.owner(*address).is_none());
        Ok(current)
    }

    async fn find_own_addresses(&self, ports: ListPorts) {
        let mut found = BTreeSet::new();
        if self.settings.opens_ports {
            let answer = self.portmap.repeat(&ports).await;
            let ports = answer.map(|(ports, _)| ports).unwrap_or_default();
            if let Ok((replicated, _)) = self.portmap.repeat(&ListPorts::Replicated).await {
                self.members
                    .ports
                    .replace(router_ports(&ports, &replicated));
            }
            found.extend(ports.iter().filter_map(|port| port.public));
            // A router that reports no address usually still has the same one.
            let mut problems = ports.iter().filter_map(|port| port.problem.as_ref());
            let has_none = problems
                .any(|one| matches!(one, PortProblem::SharedAddress | PortProblem::NoRouter));
            if !found.iter().any(IpAddr::is_ipv4) && !has_none {
                let own = self.members.own.borrow();
                found.extend(own.addresses.iter().filter(|one| one.is_ipv4()));
            }
        }
        found.extend(self.listener_addresses().await);
        found.retain(|address| is_public_address(*address));
        let mut own = self.members.own.borrow_mut();
        own.addresses = match self.settings.addresses.as_slice() {
            [] => found.into_iter().collect(),
            configured => configured.into(),
        };
        let last = self.last.borrow();
        let is_closed = |address: &IpAddr| {
            last.iter()
                .any(|test| test.obstacles.contains(&Obstacle::PortClosed(*address)))
        };
        own.closed = own.addresses.iter().copied().filter(is_closed).collect();
        let mut past_addresses = self.past_addresses.borrow_mut();
        past_addresses.retain(|address| !own.addresses.contains(address));
        own.addresses
            .iter()
            .for_each(|address| past_addresses.push_front(*address));
        past_addresses.truncate(PAST_ADDRESSES_MAX);
    }

    /// The local addresses on which the https listener accepts connections at port 443.
    async fn listener_addresses(&self) -> Vec<IpAddr> {
        let sources: &[&str] = match self.settings.listener {
            at if at.port() != 443 => &[],
            at if !at.ip().is_unspecified() => return vec![at.ip()],
            SocketAddr::V4(_) => &["source:4"],
            SocketAddr::V6(_) => &["source:4", "source:6"],
        };
        let found = sources.iter().map(async |source| {
            let socket = OutsideDatagrams::connect(&self.bus, KIND, source).await;
            Some(socket.ok()?.source.ip())
        });
        join_all(found).await.into_iter().flatten().collect()
    }

    /// Tests one host of each domain. Without a domain, tests the first public address.
    async fn test_own(&self, homes: &Homes) -> Vec<Test> {
        let mut hosts = self.settings.hosts.clone();
        if hosts.is_empty() {
            hosts.extend(homes.own.home.addresses.first().map(IpAddr::to_string));
        }
        let (mut tests, started_ms) = (Vec::new(), runtime::since_boot_ms());
        for host in hosts {
            tests.push(self.test(homes, host).await);
        }
        let mut last = self.last.borrow_mut();
        if last.first().is_none_or(|last| last.at_ms <= started_ms) {
            last.clone_from(&tests);
        }
        tests
    }

    /// Probes the host's addresses and this node's own addresses, even if the host does not
    /// currently resolve to the latter.
    async fn test(&self, homes: &Homes, host: String) -> Test {
        let at_ms = runtime::since_boot_ms();
        let (found, is_from_outside) = self.members.resolve(homes, &host).await;
        let mut obstacles = Vec::from_iter(found.clone().err().map(Obstacle::NoAddress));
        let mut addresses = found.unwrap_or_default();
        addresses.sort();
        if addresses.first().is_some_and(IpAddr::is_ipv6) {
            obstacles.push(Obstacle::Ipv6Only);
        }
        let public = addresses
            .iter()
            .filter(|one| is_from_outside || is_public_address(**one));
        let visited: BTreeSet<IpAddr> = public.chain(&homes.own.home.addresses).copied().collect();
        let visit = |at: &IpAddr| self.members.visit(homes, &host, *at);
        let visits = join_all(visited.iter().map(visit)).await;
        let (mut reached_by, mut is_reachable) = (None, obstacles.is_empty());
        for (address, visit) in visited.into_iter().zip(visits) {
            let (visit, visitor) = visit.unzip();
            let obstacle = self.obstacle(homes, address, visit.as_ref());
            if addresses.contains(&address) {
                is_reachable &= obstacle.is_none();
                reached_by = reached_by.or(visitor);
            } else if visit != Some(Visit::Closed) {
                continue;
            }
            obstacles.extend(obstacle);
        }
        let updates = self.updates.lock().await;
        let domain = host.split_once('.').map(|(_, domain)| domain);
        let error = domain.and_then(|domain| updates.get(domain)?.error.clone());
        obstacles.extend(error);
        Test {
            host,
            at_ms,
            addresses,
            reached_by: reached_by.filter(|_| is_reachable),
            obstacles,
        }
    }

    fn obstacle(&self, homes: &Homes, address: IpAddr, visit: Option<&Visit>) -> Option<Obstacle> {
        let has_moved = homes.owner(address).is_none() && homes.own.has_family_of(address);
        match homes.obstacle(address, visit) {
            _ if has_moved && self.past_addresses.borrow().contains(&address) => {
                Some(Obstacle::StaleRecord(address))
            }
            Some(Obstacle::HttpClosed(_)) if !self.settings.has_http => None,
            other => other,
        }
    }

    async fn check_records(&self, host: &str) -> Result<(), String> {
        let homes = self.refresh(ListPorts::Last, Asked::All).await;
        if let Ok(address) = host.parse() {
            let is_own = homes.own.home.addresses.contains(&address);
            return is_own.ok_or(format!("{host} is not an address of this node"));
        }
        let addresses = self.members.resolve(&homes, host).await.0?;
        // The operator's own certificate authority may reach a private address.
        let is_foreign = |one: &IpAddr| is_public_address(*one) && homes.is_foreign(*one);
        match addresses.iter().all(is_foreign) {
            true => Err(format!("{host} resolves to another server: {addresses:?}")),
            false => Ok(()),
        }
    }
}

impl Serve<Reach> for Watch {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        call: ReachCall,
        _: Vec<OwnedFd>,
    ) -> (ReachAnswer, Vec<OwnedFd>) {
        let answer = match call {
            ReachCall::Routes => ReachAnswer::Routes(self.routes.borrow().clone()),
            ReachCall::CheckHost(host) => ReachAnswer::HostChecked(self.check_records(&host).await),
            ReachCall::Last => ReachAnswer::Tests(self.last.borrow().clone()),
            ReachCall::SiblingPorts => {
                let homes = self.homes.borrow();
                ReachAnswer::SiblingPorts(homes.sibling_ports(&homes.own))
            }
            ReachCall::Test(host) => {
                let homes = self.refresh(ListPorts::Fresh, Asked::All).await;
                ReachAnswer::Tests(match host {
                    Some(host) => vec![self.test(&homes, host).await],
                    None => self.test_own(&homes).await,
                })
            }
        };
        (answer, Vec::new())
    }
}
