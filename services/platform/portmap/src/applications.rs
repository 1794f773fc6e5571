//! Forwards the ports of applications. It has its own rounds of requests, because a range needs one
//! request for each port, and must not delay the ports of https.

use crate::nonce::Secret;
use crate::router::{History, Router};
use crate::{Failure, LEASE_S, Lease, Port, RENEW_INTERVAL, Transport, port_status};
use manifests::{Endpoint, EndpointRange};
use protocol::port_forwarding::PortMapping;
use runtime::Bus;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Between these renewals, only the first port of a range is requested, which detects a restart of
/// the router.
const RANGE_RENEW_INTERVAL: Duration = Duration::from_secs(LEASE_S as u64 / 2);

/// One listener of an application, on all addresses of the host.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplicationPorts {
    /// The application's name.
    pub application: String,
    /// The external ports have the same numbers.
    pub range: EndpointRange,
    /// Whether every node serves these ports.
    pub is_replicated: bool,
}

pub(crate) struct Applications {
    wanted: RefCell<Vec<ApplicationPorts>>,
    /// The results of the last round.
    last: RefCell<Vec<(ApplicationPorts, PortMapping)>>,
    next_round: Notify,
}

impl Applications {
    pub(crate) fn new(wanted: Vec<ApplicationPorts>) -> Self {
        Self {
            wanted: wanted.into(),
            last: RefCell::default(),
            next_round: Notify::new(),
        }
    }

    pub(crate) fn replace(&self, wanted: Vec<ApplicationPorts>) {
        self.wanted.replace(wanted);
        self.renew_soon();
    }

    pub(crate) fn renew_soon(&self) {
        self.next_round.notify_one();
    }

    /// The last results for replicated applications.
    pub(crate) fn replicated(&self) -> Vec<PortMapping> {
        let last = self.last.borrow();
        let replicated = last.iter().filter(|(ports, _)| ports.is_replicated);
        replicated.map(|(_, status)| status.clone()).collect()
    }

    pub(crate) async fn keep_open(&self, bus: &Bus, secret: &Secret) -> Infallible {
        let (mut history, mut mapped) = (History::default(), Vec::new());
        loop {
            let wanted = self.wanted.borrow().clone();
            let mut results = Vec::new();
            if !(wanted.is_empty() && mapped.is_empty()) {
                let mut router = Router::connect(bus, secret, &mut history).await;
                let is_removed =
                    |(at, _): &mut (Endpoint, _)| !wanted.iter().any(|one| one.range.contains(*at));
                for (endpoint, _) in mapped.extract_if(.., is_removed) {
                    router.close(port_of(endpoint)).await;
                }
                for ports in wanted {
                    let result = open(bus, &mut router, ports.range, &mut mapped).await;
                    let first = ports.range.first.address.port();
                    results.push((ports, port_status(first, router.public_address(), result)));
                }
            }
            self.record(results);
            let _ = tokio::time::timeout(RENEW_INTERVAL, self.next_round.notified()).await;
        }
    }

    fn record(&self, results: Vec<(ApplicationPorts, PortMapping)>) {
        let before = self.last.take();
        for (ports, status) in results.iter().filter(|one| !before.contains(one)) {
            let (range, name) = (ports.range, &ports.application);
            match &status.problem {
                None => runtime::info!("{range} of {name} is forwarded to this node"),
                Some(why) => runtime::warn!("{range} of {name} is not forwarded: {why}"),
            }
        }
        self.last.replace(results);
    }
}

/// Opens or renews the ports of `range` up to the first refusal, and adds them to `mapped`.
async fn open(
    bus: &Bus,
    router: &mut Router<'_>,
    range: EndpointRange,
    mapped: &mut Vec<(Endpoint, Instant)>,
) -> Result<(), Failure> {
    // A mapping would expose the program that holds the port instead.
    if !bus.is_listening(range.to_string()).await {
        return Err(Failure::Other(
            "was not asked, because this node cannot listen there".into(),
        ));
    }
    let ip = range.first.address.ip();
    for endpoint in range.endpoints().filter(|_| ip.is_ipv6()) {
        if router.open_firewall(port_of(endpoint), ip).await.is_none() {
            break;
        }
    }
    for endpoint in range.endpoints() {
        let resets = &router.history.resets;
        let is_fresh = |at: Instant| at.elapsed() < RANGE_RENEW_INTERVAL && !resets.is_after(at);
        if endpoint != range.first
            && mapped
                .iter()
                .any(|(one, at)| *one == endpoint && is_fresh(*at))
        {
            continue;
        }
        // A permanent mapping could outlive its application.
        router.open(port_of(endpoint), Lease::Expiring).await?;
        mapped.retain(|(one, _)| *one != endpoint);
        mapped.push((endpoint, Instant::now()));
    }
    Ok(())
}

fn port_of(Endpoint { address, is_udp }: Endpoint) -> Port {
    Port {
        external: address.port(),
        internal: address.port(),
        transport: if is_udp {
            Transport::Udp
        } else {
            Transport::Tcp
        },
    }
}
