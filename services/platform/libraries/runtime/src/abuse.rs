//! Counts abusive requests per address, and reports addresses over a limit to `netfilter`.

use crate::{Bus, Link};
use protocol::addresses::subscriber;
use protocol::bans::{Ban, Bans, BansCall, Reason};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Counters are reset after this interval, or when the table is full.
const WINDOW: Duration = Duration::from_secs(60);
const COUNTS_MAX: usize = 4_096;
/// The maximum number of queued events. Further ones are not counted.
const QUEUE_MAX: usize = 1_024;
/// Short, because a ban of a shared address also blocks its other users.
const BAN_S: u32 = 600;

/// The abuse reporter of one service. Reporting never blocks. The default reports nothing.
#[derive(Debug, Clone, Default)]
pub struct AbuseReports(Option<Sender<BansCall>>);

impl AbuseReports {
    /// Creates a reporter that uses `scope`, which the manifest must grant. Needs a context that
    /// allows local tasks.
    pub fn new(has_netfilter: bool, bus: &Bus, scope: &'static str) -> Self {
        Self(has_netfilter.then(|| {
            let (sender, events) = channel(QUEUE_MAX);
            let netfilter = Link::in_scope(bus.clone(), "netfilter", scope);
            tokio::task::spawn_local(report(events, netfilter));
            sender
        }))
    }

    /// Whether this node blocks addresses.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Counts one failed login, probe or empty connection.
    pub fn count(&self, address: IpAddr, reason: Reason) {
        self.send(BansCall::Add(Ban {
            address: subscriber(address),
            reason,
            seconds: BAN_S,
        }));
    }

    /// Reports that an operator has logged in from `address`.
    pub fn logged_in(&self, address: IpAddr) {
        self.send(BansCall::LoggedIn(address));
    }

    fn send(&self, event: BansCall) {
        if let Some(sender) = &self.0 {
            let _ = sender.try_send(event);
        }
    }
}

/// The number of events within [`WINDOW`] that triggers a ban.
fn limit(reason: Reason) -> u32 {
    match reason {
        Reason::Operator => 1,
        Reason::FailedLogins => 20,
        Reason::Probes => 60,
        Reason::Flood => 300,
    }
}

async fn report(mut events: Receiver<BansCall>, netfilter: Link<Bans>) {
    let (mut counts, mut since) = (BTreeMap::new(), Instant::now());
    while let Some(event) = events.recv().await {
        if let BansCall::Add(ban) = &event {
            if since.elapsed() >= WINDOW || counts.len() >= COUNTS_MAX {
                (counts, since) = (BTreeMap::new(), Instant::now());
            }
            let count = counts.entry((ban.address, ban.reason)).or_insert(0);
            *count = (*count + 1) % limit(ban.reason);
            if *count != 0 {
                continue;
            }
        }
        if let Err(error) = netfilter.repeat(&event).await {
            crate::warn!("netfilter: {error}");
        }
    }
}
