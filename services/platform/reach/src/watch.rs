//! The periodic work: finds the addresses of the homes, changes the records, and tests the hosts.

use crate::homes::Homes;
use crate::members::Members;
use crate::visitor::KIND;
use futures_util::future::join_all;
use outside::OutsideDatagrams;
use protocol::addresses::is_public_address;
use protocol::bus::Accept;
use protocol::ports::{ListPorts, PortProblem, Ports};
use protocol::reach::{Obstacle, Reach, ReachAnswer, ReachCall, Test, Visit};
use protocol::records::{ADDRESSES, Records, RecordsCall};
use runtime::{Bus, Link, Serve};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Two tests fit into the ten minutes for which a result is valid.
const TEST_EVERY: Duration = Duration::from_secs(240);
/// After a test that has found a problem.
const TEST_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// Providers block clients that repeat a change more often.
const UPDATE_AGAIN_AFTER: Duration = Duration::from_secs(600);
const UPDATE_EVERY: Duration = Duration::from_secs(24 * 3_600);
/// The maximum number of addresses of this home that are remembered.
const FORMER_MAX: usize = 8;

/// The manifest explains them.
pub(crate) struct Settings {
    pub(crate) hosts: Vec<String>,
    pub(crate) listener: SocketAddr,
    pub(crate) has_http: bool,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) opens_ports: bool,
}

/// The last change of the records of one domain.
struct Update {
    addresses: Vec<IpAddr>,
    again: Instant,
    error: Option<String>,
}

pub(crate) struct Watch {
    settings: Settings,
    bus: Bus,
    members: Rc<Members>,
    portmap: Link<Ports>,
    names: Link<Records>,
    homes: RefCell<Homes>,
    /// By domain. Locked during a check, so that an older view never overwrites a newer one.
    updates: Mutex<BTreeMap<String, Update>>,
    /// The addresses that this home has had, the newest first.
    former: RefCell<VecDeque<IpAddr>>,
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
            updates: Mutex::default(),
            former: RefCell::default(),
            last: RefCell::default(),
        }
    }

    pub(crate) async fn run(self: Rc<Self>) {
        self.look(ListPorts::Fresh).await;
        let (mut tested, mut next) = (Homes::default(), Instant::now());
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let homes = self.look(ListPorts::Last).await;
            if homes != tested || next <= Instant::now() {
                let tests = self.test_own(&homes).await;
                let is_well = tests.iter().all(|test| test.obstacles.is_empty());
                next = Instant::now()
                    + if is_well {
                        TEST_EVERY
                    } else {
                        TEST_AGAIN_AFTER
                    };
                tested = homes;
            }
        }
    }

    /// Finds the homes, and points the DNS names at them.
    async fn look(&self, ports: ListPorts) -> Homes {
        let mut updates = self.updates.lock().await;
        self.find_own_addresses(ports).await;
        let Some(homes) = self.members.homes().await else {
            return self.homes.borrow().clone();
        };
        self.homes.replace(homes.clone());
        updates.retain(|domain, _| homes.updates(domain));
        for domain in homes
            .own
            .home
            .domains
            .iter()
            .filter(|domain| homes.updates(domain))
        {
            let addresses = homes.records(domain);
            let is_done = |last: &Update| {
                let is_repeated = ports == ListPorts::Fresh && last.error.is_some();
                last.addresses == addresses && last.again > Instant::now() && !is_repeated
            };
            if !updates.get(domain).is_some_and(is_done) {
                updates.insert(domain.clone(), self.update(domain, addresses).await);
            }
        }
        homes
    }

    async fn update(&self, domain: &str, addresses: Vec<IpAddr>) -> Update {
        let call = RecordsCall::Addresses {
            domain: domain.into(),
            addresses: addresses.clone(),
        };
        let error = match self.names.repeat(&call).await {
            Ok((answer, _)) => answer.err(),
            Err(error) => Some(format!("names: {error}")),
        };
        // Without an address, only the provider can notice a new one.
        let is_settled = error.is_none() && !addresses.is_empty();
        let again = Instant::now()
            + if is_settled {
                UPDATE_EVERY
            } else {
                UPDATE_AGAIN_AFTER
            };
        Update {
            addresses,
            again,
            error,
        }
    }

    async fn find_own_addresses(&self, ports: ListPorts) {
        let mut found = BTreeSet::new();
        if self.settings.opens_ports
            && let Ok((ports, _)) = self.portmap.repeat(&ports).await
        {
            let https = ports.iter().filter(|port| port.port == 443);
            found.extend(https.clone().filter_map(|port| port.public));
            // A router that does not respond usually still has the same address.
            if ports.is_empty()
                || https
                    .clone()
                    .any(|port| port.problem == Some(PortProblem::Silent))
            {
                found.extend(
                    self.members
                        .own
                        .borrow()
                        .addresses
                        .iter()
                        .filter(|one| one.is_ipv4()),
                );
            }
        }
        found.extend(self.addresses_of_listener().await);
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
        let mut former = self.former.borrow_mut();
        former.retain(|address| !own.addresses.contains(address));
        own.addresses
            .iter()
            .for_each(|address| former.push_front(*address));
        former.truncate(FORMER_MAX);
    }

    /// The addresses of this host at which port 443 is the listener.
    async fn addresses_of_listener(&self) -> Vec<IpAddr> {
        let sources: &[&str] = match self.settings.listener {
            at if at.port() != 443 => &[],
            at if !at.ip().is_unspecified() => return vec![at.ip()],
            SocketAddr::V4(_) => &["source:4"],
            SocketAddr::V6(_) => &["source:4", "source:6"],
        };
        let found = sources.iter().map(async |source| {
            let socket = OutsideDatagrams::connect(&self.bus, KIND, source)
                .await
                .ok()?;
            Some(socket.local_addr().ok()?.ip())
        });
        join_all(found).await.into_iter().flatten().collect()
    }

    /// Tests one host of each domain. Without a domain, the first public address.
    async fn test_own(&self, homes: &Homes) -> Vec<Test> {
        let address = homes
            .own
            .home
            .addresses
            .first()
            .filter(|_| self.settings.hosts.is_empty());
        let (mut tests, begun_ms) = (Vec::new(), runtime::since_boot_ms());
        for host in self
            .settings
            .hosts
            .iter()
            .cloned()
            .chain(address.map(IpAddr::to_string))
        {
            tests.push(self.test(homes, host).await);
        }
        if self
            .last
            .borrow()
            .first()
            .is_none_or(|last| last.at_ms <= begun_ms)
        {
            self.last.replace(tests.clone());
        }
        tests
    }

    /// Visits the addresses of a host, and those of this node, to which the host may not currently
    /// resolve.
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
        let visits = join_all(
            visited
                .iter()
                .map(|at| self.members.visit(homes, &host, *at)),
        )
        .await;
        let (mut reached_by, mut is_whole) = (None, obstacles.is_empty());
        for (address, visit) in visited.into_iter().zip(visits) {
            let (visit, visitor) = visit.unzip();
            let obstacle = self.obstacle(homes, address, visit.as_ref());
            if addresses.contains(&address) {
                is_whole &= obstacle.is_none();
                reached_by = reached_by.or(visitor);
            } else if visit != Some(Visit::Closed) {
                continue;
            }
            obstacles.extend(obstacle);
        }
        let updates = self.updates.lock().await;
        let update = host
            .split_once('.')
            .and_then(|(_, domain)| updates.get(domain));
        obstacles.extend(
            update
                .and_then(|update| update.error.clone())
                .map(Obstacle::NotUpdated),
        );
        Test {
            host,
            at_ms,
            addresses,
            reached_by: reached_by.filter(|_| is_whole),
            obstacles,
        }
    }

    fn obstacle(&self, homes: &Homes, address: IpAddr, visit: Option<&Visit>) -> Option<Obstacle> {
        let has_moved = homes.owner(address).is_none() && homes.own.has_family_of(address);
        match homes.obstacle(address, visit) {
            _ if has_moved && self.former.borrow().contains(&address) => {
                Some(Obstacle::FormerAddress(address))
            }
            Some(Obstacle::HttpClosed(_)) if !self.settings.has_http => None,
            other => other,
        }
    }

    async fn leads(&self, host: &str) -> Result<(), String> {
        let homes = self.look(ListPorts::Last).await;
        if let Ok(address) = host.parse() {
            let is_own = homes.own.home.addresses.contains(&address);
            return is_own
                .then_some(())
                .ok_or(format!("{host} is not an address of this node"));
        }
        let addresses = self.members.resolve(&homes, host).await.0?;
        // The operator's own certificate authority may reach a private address.
        match addresses
            .iter()
            .all(|one| is_public_address(*one) && homes.is_foreign(*one))
        {
            true => Err(format!("{host} leads to another server, at {addresses:?}")),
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
            ReachCall::Routes => ReachAnswer::Routes(self.homes.borrow().routes()),
            ReachCall::Leads(host) => ReachAnswer::Leads(self.leads(&host).await),
            ReachCall::Last => ReachAnswer::Tests(self.last.borrow().clone()),
            ReachCall::Test(host) => {
                let homes = self.look(ListPorts::Fresh).await;
                ReachAnswer::Tests(match host {
                    Some(host) => vec![self.test(&homes, host).await],
                    None => self.test_own(&homes).await,
                })
            }
        };
        (answer, Vec::new())
    }
}
