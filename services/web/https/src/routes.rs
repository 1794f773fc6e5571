//! The routes to the nodes, as `reach` reports them. They are cached, so a handshake never waits
//! for `reach`.

use protocol::addresses::is_public_address;
use protocol::reach::{ROUTES, Reach, ReachAnswer, ReachCall, Routes};
use runtime::{Bus, Link};
use s3_wire::names::is_below;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct KnownRoutes(RefCell<Routes>);

impl KnownRoutes {
    pub(crate) async fn follow(self: Rc<Self>, bus: Bus) {
        let reach = Link::<Reach>::in_scope(bus, "reach", ROUTES);
        loop {
            if let Ok((ReachAnswer::Routes(routes), _)) = reach.repeat(&ReachCall::Routes).await {
                self.0.replace(routes);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The remote node that serves a host. The longest matching domain wins; ties go to this node.
    pub(crate) fn node_of(&self, host: &str) -> Option<String> {
        let routes = self.0.borrow();
        let all = routes.domains.iter();
        let matching = all.filter(|(domain, _)| is_below(host, domain));
        let (_, node) = matching.min_by_key(|(domain, node)| (Reverse(domain.len()), node))?;
        node.clone()
    }

    /// The address that a client originally dialed. It differs from `local` if a router has
    /// rewritten the destination (NAT).
    pub(crate) fn address_for(&self, client: IpAddr, local: IpAddr) -> IpAddr {
        let (local, routes) = (local.to_canonical(), self.0.borrow());
        match routes
            .own
            .iter()
            .find(|own| own.is_ipv4() == local.is_ipv4())
        {
            Some(public) if is_public_address(client) && !is_public_address(local) => *public,
            _ => local,
        }
    }
}
