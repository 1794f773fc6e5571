//! Forwards the ports of applications. It has its own rounds of requests, because a range needs one
//! request for each port, and must not delay the ports of https.

use crate::nonce::Secret;
use crate::router::{History, Router};
use crate::{Failure, LEASE_S, Lease, Port, Transport, port_status};
use manifests::{Endpoint, EndpointRange};
use protocol::port_forwarding::PortMapping;
use runtime::Bus;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// See [`lease_s`].
const LEASE_S_MAX: u32 = 600;
/// A router that has restarted has lost its mappings, however long their lease was.
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(60);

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

/// A port that the router has granted.
struct Mapped {
    endpoint: Endpoint,
    at: Instant,
    lease_s: u32,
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

    /// While `is_released`, the ports of replicated applications are closed.
    pub(crate) async fn keep_open(
        &self,
        bus: &Bus,
        secret: &Secret,
        is_released: impl Fn() -> bool,
    ) -> ! {
        let (mut history, mut mapped) = (History::default(), Vec::new());
        loop {
            let mut wanted = self.wanted.borrow().clone();
            wanted.retain(|ports| !(ports.is_replicated && is_released()));
            // The other ports must not expire while a large new range is requested.
            wanted.sort_by_key(|ports| ports.range.count);
            let lease_s = lease_s(&wanted);
            let mut results = Vec::new();
            if !(wanted.is_empty() && mapped.is_empty()) {
                let mut router = Router::connect(bus, secret, &mut history).await;
                let is_removed =
                    |old: &mut Mapped| !wanted.iter().any(|one| one.range.contains(old.endpoint));
                for Mapped { endpoint, .. } in mapped.extract_if(.., is_removed) {
                    router.close(port_of(endpoint)).await;
                }
                for ports in wanted {
                    let result = open(bus, &mut router, ports.range, lease_s, &mut mapped).await;
                    let first = port_of(ports.range.first);
                    results.push((ports, port_status(first, router.public_address(), result)));
                }
            }
            self.record(results);
            let interval = ROUND_INTERVAL_MAX.min(Duration::from_secs(lease_s.into()) / 4);
            let delay = history.take_delay(interval);
            let _ = tokio::time::timeout(delay, self.next_round.notified()).await;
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

/// The lease grows by one second for each port, so that a slow router can renew them all in time.
fn lease_s(wanted: &[ApplicationPorts]) -> u32 {
    let counts = wanted.iter().map(|ports| u32::from(ports.range.count));
    counts.sum::<u32>().clamp(LEASE_S, LEASE_S_MAX)
}

/// Opens or renews the ports of `range` up to the first refusal, and adds them to `mapped`.
/// Until half of the lease has passed, only the first port is requested, which detects a restart of
/// the router.
async fn open(
    bus: &Bus,
    router: &mut Router<'_>,
    range: EndpointRange,
    lease_s: u32,
    mapped: &mut Vec<Mapped>,
) -> Result<(), Failure> {
    // A mapping would expose the program that holds the port instead.
    if !bus.is_listening(range.to_string()).await {
        return Err(Failure::Other(
            "was not asked, because this node cannot listen there".into(),
        ));
    }
    // A permanent mapping could outlive its application.
    let lease = Lease::Expiring(lease_s);
    let half_lease = Duration::from_secs(lease_s.into()) / 2;
    let ip = range.first.address.ip();
    for endpoint in range.endpoints().filter(|_| ip.is_ipv6()) {
        if router
            .open_firewall(port_of(endpoint), ip, lease)
            .await
            .is_none()
        {
            break;
        }
    }
    for endpoint in range.endpoints() {
        let resets = &router.history.resets;
        let is_fresh = |one: &Mapped| {
            one.lease_s == lease_s && one.at.elapsed() < half_lease && !resets.is_after(one.at)
        };
        if endpoint != range.first
            && mapped
                .iter()
                .any(|one| one.endpoint == endpoint && is_fresh(one))
        {
            continue;
        }
        router.open(port_of(endpoint), lease).await?;
        mapped.retain(|one| one.endpoint != endpoint);
        mapped.push(Mapped {
            endpoint,
            at: Instant::now(),
            lease_s,
        });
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
