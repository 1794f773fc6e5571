//! Whether the services that visitors need run on this node. With a dead disk they do not, although
//! the node stays on the network and accepts connections.

use protocol::inspect::{Inspect, InspectAnswer, InspectCall, Service, scope};
use runtime::{Bus, Link};
use std::cell::Cell;
use std::time::{Duration, Instant};

const NEEDED: [&str; 5] = ["metadata", "block-store", "s3-frontend", "web", "https"];
/// A restart takes less time, and must not change DNS records.
const DOWNTIME_MAX: Duration = Duration::from_secs(15);

pub(crate) struct OwnServices {
    orchestrator: Link<Inspect>,
    /// The first of the consecutive checks that have found a service down.
    down_since: Cell<Option<Instant>>,
    have_failed: Cell<bool>,
}

impl OwnServices {
    pub(crate) fn new(bus: &Bus) -> Self {
        Self {
            orchestrator: Link::in_scope(bus.clone(), "orchestrator", scope::STATUS),
            down_since: Cell::default(),
            have_failed: Cell::default(),
        }
    }

    /// The result of the last check.
    pub(crate) fn have_failed(&self) -> bool {
        self.have_failed.get()
    }

    pub(crate) async fn check(&self) {
        let answer = self.orchestrator.repeat(&InspectCall::Services).await;
        let Ok((InspectAnswer::Services(services), _)) = answer else {
            return;
        };
        let down = services.iter().find(|service| is_missing(service));
        let since = down.map(|_| self.down_since.get().unwrap_or_else(Instant::now));
        self.down_since.set(since);
        let failed = down.filter(|_| since.is_some_and(|at| at.elapsed() >= DOWNTIME_MAX));
        match (self.have_failed.replace(failed.is_some()), failed) {
            (false, Some(Service { name, .. })) => {
                runtime::warn!("{name} is not running; leaving visitors to the other nodes");
            }
            (true, None) => runtime::info!("this node can serve visitors again"),
            _ => {}
        }
    }
}

/// A service that is idle, or placed on another node, is not missing.
fn is_missing(service: &Service) -> bool {
    NEEDED.contains(&service.name.as_str())
        && matches!(service.state.as_str(), "starting" | "waiting" | "failed")
}
