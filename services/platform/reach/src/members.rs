//! The client and server for calls between the `reach` services of different nodes.

use crate::homes::{Homes, Node};
use crate::visitor::Prober;
use futures_util::future::join_all;
use protocol::bus::Accept;
use protocol::membership::{
    Member, MemberState, Membership, MembershipAnswer, MembershipCall, scope,
};
use protocol::reach::{Home, Visit, Visits, VisitsAnswer, VisitsCall};
use protocol::resolver::{Names, Resolve, Source};
use runtime::{Bus, Link, Serve};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

const SERVICE: &str = "reach";
const HOME_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for a call to another node. Must exceed the duration of a reachability test.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of nodes that probe one address. A single node may have trouble with its own
/// internet connection.
const PROBERS_MAX: usize = 2;
/// The maximum number of nodes that take part, so that the bus has connections left for the tests.
const NODES_MAX: usize = 32;

pub(crate) struct Members {
    /// This node, as reported to the others.
    pub(crate) own: RefCell<Home>,
    bus: Bus,
    membership: Link<Membership>,
    resolver: Link<Names>,
    /// Links to the other nodes, keyed by node name.
    links: RefCell<BTreeMap<String, Rc<Link<Visits>>>>,
    visitor: Prober,
}

impl Members {
    pub(crate) fn new(bus: &Bus, own: Home, visitor: Prober) -> Self {
        Self {
            own: RefCell::new(own),
            bus: bus.clone(),
            membership: Link::in_scope(bus.clone(), "membership", scope::MEMBERS),
            resolver: Link::new(bus.clone(), "resolver"),
            links: RefCell::default(),
            visitor,
        }
    }

    /// Collects the site information of all nodes that run this service. `None` if membership does
    /// not respond.
    pub(crate) async fn homes(&self) -> Option<Homes> {
        let answer = self.membership.repeat(&MembershipCall::Members).await;
        let Ok((MembershipAnswer::Members(mut members), _)) = answer else {
            return None;
        };
        let current = members.iter().filter(|one| one.state != MemberState::Left);
        let count = current.count();
        let own = members.first()?.clone();
        members.retain(|one| matches!(one.state, MemberState::Alive | MemberState::Suspect));
        let is_majority = own.state != MemberState::Left && members.len() * 2 >= count;
        members.retain(|one| {
            one.key != own.key && one.services.split(' ').any(|name| name == SERVICE)
        });
        members.truncate(NODES_MAX);
        self.links
            .borrow_mut()
            .retain(|name, _| members.iter().any(|one| one.name == *name));
        let others = join_all(members.into_iter().map(async |Member { name, zone, .. }| {
            match timeout(HOME_TIMEOUT, self.ask(&name, VisitsCall::Home)).await {
                Ok(Some(VisitsAnswer::Home(home))) => Some(Node { name, zone, home }),
                _ => None,
            }
        }));
        Some(Homes {
            others: others.await.into_iter().flatten().collect(),
            own: Node {
                name: own.name,
                zone: own.zone,
                home: self.own.borrow().clone(),
            },
            is_majority,
        })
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

    async fn ask(&self, node: &str, call: VisitsCall) -> Option<VisitsAnswer> {
        let new = || Rc::new(Link::on(self.bus.clone(), SERVICE, node));
        let link = {
            let mut links = self.links.borrow_mut();
            links.entry(node.into()).or_insert_with(new).clone()
        };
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
            VisitsCall::Home => VisitsAnswer::Home(self.own.borrow().clone()),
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
