//! The client and server for calls between the `reach` services of different nodes.

use crate::homes::{Homes, Node, assumed_router_ports};
use crate::own_services::OwnServices;
use crate::visitor::Prober;
use futures_util::future::{join, join_all};
use protocol::bus::Accept;
use protocol::membership::{
    Member, MemberState, Membership, MembershipAnswer, MembershipCall, scope,
};
use protocol::reach::{Home, RouterPorts, Visit, Visits, VisitsAnswer, VisitsCall};
use protocol::release;
use protocol::resolver::{Names, Resolve, Source};
use runtime::{Bus, Client, Link, Serve};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

const SERVICE: &str = "reach";
const HOME_TIMEOUT: Duration = Duration::from_secs(4);
/// If a node takes longer to respond, all others are asked meanwhile, so that the timeouts of nodes
/// that have failed together do not add up.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);
/// All nodes are asked this often while nothing changes.
const SURVEY_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout for a call to another node. Must exceed the duration of a reachability test.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of nodes that probe one address. A single node may have trouble with its own
/// internet connection.
const PROBERS_MAX: usize = 2;
/// The maximum number of nodes that take part, so that the bus has connections left for the tests.
const NODES_MAX: usize = 32;

/// Which nodes [`Members::homes`] asks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    All,
    /// Those that this node depends on ([`Homes::depends_on`]), and all after any change.
    Needed,
}

/// The result of asking all nodes.
struct Survey {
    /// The list from membership at that time.
    members: Vec<Member>,
    homes: Homes,
    at: Instant,
}

pub(crate) struct Members {
    /// This node, as reported to the others.
    pub(crate) own: RefCell<Home>,
    pub(crate) ports: RefCell<RouterPorts>,
    pub(crate) own_services: OwnServices,
    is_founder: bool,
    bus: Bus,
    membership: Link<Membership>,
    resolver: Link<Names>,
    /// Links to the other nodes, keyed by node name.
    links: RefCell<BTreeMap<String, Rc<Link<Visits>>>>,
    /// The connection on which each node was last asked for its [`Home`].
    connections: RefCell<BTreeMap<String, Client<Visits>>>,
    last: RefCell<Option<Survey>>,
    visitor: Prober,
}

impl Members {
    pub(crate) fn new(bus: &Bus, own: Home, is_founder: bool, visitor: Prober) -> Self {
        Self {
            own: RefCell::new(own),
            ports: RefCell::default(),
            own_services: OwnServices::new(bus),
            is_founder,
            bus: bus.clone(),
            membership: Link::in_scope(bus.clone(), "membership", scope::MEMBERS),
            resolver: Link::new(bus.clone(), "resolver"),
            links: RefCell::default(),
            connections: RefCell::default(),
            last: RefCell::default(),
            visitor,
        }
    }

    /// Collects the site information of all nodes that run this service. `None` if membership does
    /// not respond.
    pub(crate) async fn homes(&self, asked: Asked) -> Option<Homes> {
        let answer = self.membership.repeat(&MembershipCall::Members).await;
        let Ok((MembershipAnswer::Members(mut members), _)) = answer else {
            return None;
        };
        let all = members.clone();
        let current = members.iter().filter(|one| one.state != MemberState::Left);
        let count = current.count();
        let own = members.first()?.clone();
        members.retain(|one| one.state.is_up());
        let is_member = own.state != MemberState::Left && (self.is_founder || all.len() > 1);
        let is_majority = is_member && members.len() * 2 >= count;
        members.retain(|one| {
            one.key != own.key && one.services.split(' ').any(|name| name == SERVICE)
        });
        members.truncate(NODES_MAX);
        self.links
            .borrow_mut()
            .retain(|name, _| members.iter().any(|one| one.name == *name));
        self.connections
            .borrow_mut()
            .retain(|name, _| members.iter().any(|one| one.name == *name));
        let (home, ports) = self.report();
        let have_failed = self.own_services.have_failed();
        let withdrawn = have_failed.then(|| self.own.borrow().domains.clone());
        let own = Node {
            name: own.name,
            zone: own.zone,
            home,
            ports,
        };
        let last = self.last.take().filter(|last| {
            let is_recent = asked == Asked::Needed && last.at.elapsed() < SURVEY_INTERVAL;
            let is_same = last.homes.own == own && last.homes.withdrawn == withdrawn;
            is_recent && last.members == all && is_same
        });
        let known = last.as_ref().map(|last| &last.homes);
        let survey = match self.ask_for_changes(&members, known).await {
            None => last?,
            Some(others) => Survey {
                members: all,
                homes: Homes {
                    own,
                    silent: members
                        .into_iter()
                        .map(|member| member.name)
                        .filter(|name| others.iter().all(|node| node.name != *name))
                        .collect(),
                    others,
                    is_majority,
                    withdrawn,
                },
                at: Instant::now(),
            },
        };
        let homes = survey.homes.clone();
        self.last.replace(Some(survey));
        Some(homes)
    }

    /// Asks the members that are due. Returns `None` if they confirm `known`. Otherwise asks the
    /// rest, too, and returns all that respond, in the order of `members`.
    async fn ask_for_changes(
        &self,
        members: &[Member],
        known: Option<&Homes>,
    ) -> Option<Vec<Node>> {
        let (due, rest): (Vec<&Member>, Vec<&Member>) = members
            .iter()
            .partition(|one| known.is_none_or(|known| self.is_due(known, &one.name)));
        let is_confirmed = |answers: &[Node]| {
            let was_asked = |node: &&Node| due.iter().any(|one| one.name == node.name);
            known.is_some_and(|known| known.others.iter().filter(was_asked).eq(answers))
        };
        let deadline = Instant::now() + HOME_TIMEOUT;
        let mut asking = pin!(self.ask_for_homes(&due, deadline));
        let early = timeout(CONFIRMATION_TIMEOUT, &mut asking).await;
        let (mut nodes, more) = match early {
            Ok(answers) if is_confirmed(&answers) => return None,
            Ok(answers) => (answers, self.ask_for_homes(&rest, deadline).await),
            Err(_) => join(asking, self.ask_for_homes(&rest, deadline)).await,
        };
        nodes.extend(more);
        nodes.sort_by_key(|node| members.iter().position(|one| one.name == node.name));
        Some(nodes)
    }

    /// Whether a member must be asked now: it did not respond, it may have restarted with other
    /// settings, or this node depends on it.
    fn is_due(&self, known: &Homes, name: &str) -> bool {
        let has_ended = self
            .connections
            .borrow()
            .get(name)
            .is_none_or(Client::ended);
        let node = known.others.iter().find(|node| node.name == name);
        has_ended || node.is_none_or(|node| known.depends_on(node))
    }

    /// The members that respond before `deadline`.
    async fn ask_for_homes(&self, members: &[&Member], deadline: Instant) -> Vec<Node> {
        let nodes = members.iter().map(async |member| {
            let home = timeout_at(deadline, self.ask_for_home(member)).await;
            let (home, ports) = home.ok()??;
            Some(Node {
                name: member.name.clone(),
                zone: member.zone.clone(),
                home,
                ports,
            })
        });
        join_all(nodes).await.into_iter().flatten().collect()
    }

    async fn ask_for_home(&self, member: &Member) -> Option<(Home, RouterPorts)> {
        let node = member.name.as_str();
        let call = match release::of_version(&member.version) < release::V0_4 {
            true => VisitsCall::Home,
            false => VisitsCall::HomeAndPorts,
        };
        let connection = self.link(node).client().await.ok()?;
        self.connections
            .borrow_mut()
            .insert(node.into(), connection);
        match self.ask(node, call).await? {
            VisitsAnswer::Home(home) => Some((home, assumed_router_ports())),
            VisitsAnswer::HomeAndPorts(home, ports) => Some((home, ports)),
            _ => None,
        }
    }

    /// The addresses of a host, and whether a node in another zone resolved them. A site's local
    /// DNS server can return different results than public DNS.
    pub(crate) async fn resolve(
        &self,
        homes: &Homes,
        host: &str,
    ) -> (Result<Vec<IpAddr>, String>, bool) {
        if let Ok(address) = host.parse() {
            return (Ok(vec![address]), true);
        }
        for node in homes.outside_of(&homes.own).take(PROBERS_MAX) {
            let answer = self.ask(&node.name, VisitsCall::Resolve(host.into())).await;
            if let Some(VisitsAnswer::Addresses(Ok(found))) = answer {
                return (Ok(found), true);
            }
        }
        (self.resolve_locally(host.into(), Source::Dns).await, false)
    }

    /// Tests an address from nodes outside its zone. Returns the best result and that node's name.
    pub(crate) async fn visit(
        &self,
        homes: &Homes,
        host: &str,
        address: IpAddr,
    ) -> Option<(Visit, String)> {
        let owner = homes.owner(address).unwrap_or(&homes.own);
        let mut visitors: Vec<&Node> = homes.outside_of(owner).collect();
        visitors.sort_by_key(|node| !node.has_family_of(address));
        let visits = visitors.into_iter().take(PROBERS_MAX).map(async |node| {
            let call = VisitsCall::Visit(host.into(), address);
            let answer = match node.name == homes.own.name {
                true => self.answer(&(), call, Vec::new()).await.0,
                false => self.ask(&node.name, call).await?,
            };
            let VisitsAnswer::Visited(visit) = answer else {
                return None;
            };
            Some((visit?, node.name.clone()))
        });
        join_all(visits).await.into_iter().flatten().min()
    }

    pub(crate) async fn resolve_locally(
        &self,
        host: String,
        source: Source,
    ) -> Result<Vec<IpAddr>, String> {
        let answered = self.resolver.repeat(&Resolve { host, source }).await;
        answered.map_err(|error| format!("resolver: {error}"))?.0
    }

    /// A failed node serves no domain and no port. It keeps its addresses, because it needs no store
    /// to forward visitors to other nodes, and its home may be the only public one.
    fn report(&self) -> (Home, RouterPorts) {
        let mut home = self.own.borrow().clone();
        if self.own_services.have_failed() {
            home.domains.clear();
            return (home, RouterPorts::default());
        }
        (home, self.ports.borrow().clone())
    }

    fn link(&self, node: &str) -> Rc<Link<Visits>> {
        let new = || Rc::new(Link::on(self.bus.clone(), SERVICE, node));
        let mut links = self.links.borrow_mut();
        links.entry(node.into()).or_insert_with(new).clone()
    }

    async fn ask(&self, node: &str, call: VisitsCall) -> Option<VisitsAnswer> {
        let link = self.link(node);
        let answer = timeout(CALL_TIMEOUT, link.repeat(&call)).await.ok()?;
        Some(answer.ok()?.0)
    }
}

impl Serve<Visits> for Members {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        call: VisitsCall,
        _: Vec<OwnedFd>,
    ) -> (VisitsAnswer, Vec<OwnedFd>) {
        let answer = match call {
            VisitsCall::Home => VisitsAnswer::Home(self.report().0),
            VisitsCall::HomeAndPorts => {
                let (home, ports) = self.report();
                VisitsAnswer::HomeAndPorts(home, ports)
            }
            VisitsCall::Resolve(host) => {
                VisitsAnswer::Addresses(self.resolve_locally(host, Source::Dns).await)
            }
            VisitsCall::Visit(host, address) => {
                VisitsAnswer::Visited(self.visitor.visit(&host, address).await)
            }
        };
        (answer, Vec::new())
    }
}
