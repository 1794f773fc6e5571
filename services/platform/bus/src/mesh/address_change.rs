//! Decides which connections have died with a public address. No I/O.
//!
//! Nothing resets a connection to an address that a provider has withdrawn. A new address does not
//! prove that the old one is gone, because a home can have several. So it only starts a test of the
//! links, whose result applies to the other connections, too.

use protocol::addresses::is_public_address;
use protocol::cluster::NodeKey;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A link must respond within this time plus [`TEST_ROUND_TRIPS`], which allow for retransmissions
/// on a congested line.
const TEST_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TEST_ROUND_TRIPS: u32 = 3;
/// Services may reconnect this much earlier than the link does.
const LINK_DELAY_MAX: Duration = Duration::from_secs(2);
/// The number of addresses that [`SeenAddresses`] remembers.
const SEEN_MAX: usize = 32;

/// The addresses at which a node has been seen, oldest first.
#[derive(Default)]
pub(super) struct SeenAddresses(Vec<IpAddr>);

impl SeenAddresses {
    /// Returns whether `ip` is unknown, and may replace a known address.
    pub(super) fn record(&mut self, ip: IpAddr) -> bool {
        let is_change = !self.0.contains(&ip) && self.0.iter().any(|old| may_replace(ip, *old));
        self.0.retain(|old| *old != ip);
        self.0.push(ip);
        if self.0.len() > SEEN_MAX {
            self.0.remove(0);
        }
        is_change
    }
}

/// A test of the links with one member, after that member or this node was seen at a new address.
pub(super) struct LinkTest {
    new_address: IpAddr,
    pub(super) started: Instant,
    pub(super) until: Instant,
}

impl LinkTest {
    pub(super) fn new(new_address: IpAddr, round_trip: Duration, now: Instant) -> Self {
        Self {
            new_address,
            started: now,
            until: now + TEST_TIMEOUT_MIN + round_trip * TEST_ROUND_TRIPS,
        }
    }

    /// Whether the change may have broken a connection to `remote`.
    pub(super) fn covers(&self, remote: IpAddr) -> bool {
        may_replace(self.new_address, remote)
    }
}

/// The result of a [`LinkTest`].
pub(crate) struct TestedLinks {
    pub(crate) member: NodeKey,
    pub(super) test: LinkTest,
    /// The remote addresses of the links that have just failed or stayed silent.
    pub(super) lost: Vec<IpAddr>,
    /// The remote address and the opening time of each link that works.
    pub(super) working: Vec<(IpAddr, Instant)>,
}

impl TestedLinks {
    /// Whether a connection with the member is dead. A much younger link proves nothing about it,
    /// because this node's own address may have changed in between.
    pub(crate) fn is_dead(&self, remote: IpAddr, opened: Instant) -> bool {
        let mut links = self.working.iter();
        self.test.covers(remote)
            && self.lost.contains(&remote)
            && opened < self.test.started
            && !links.any(|(ip, since)| *ip == remote && *since <= opened + LINK_DELAY_MAX)
    }
}

/// Whether these are different public addresses of one family.
fn may_replace(new: IpAddr, old: IpAddr) -> bool {
    new != old && new.is_ipv4() == old.is_ipv4() && is_public_address(new) && is_public_address(old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_many_addresses_is_a_change_only_once() {
        let mut seen = SeenAddresses::default();
        let hosts = (1..=10).cycle().take(30);
        let changes = hosts.filter(|host| seen.record([9, 9, 0, *host].into()));
        assert!(changes.eq(2..=10));
    }

    #[test]
    fn old_connection_needs_a_working_link_of_its_age() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let tested = TestedLinks {
            member: NodeKey([1; 32]),
            test: LinkTest::new(ip("9.9.0.100"), Duration::ZERO, at(60)),
            lost: [
                "9.9.0.1",
                "9.9.0.2",
                "9.9.0.3",
                "9.9.0.100",
                "192.168.1.20",
                "2a01::1",
            ]
            .map(ip)
            .into(),
            working: vec![(ip("9.9.0.2"), at(0)), (ip("9.9.0.3"), at(59))],
        };
        for (remote, opened, is_dead) in [
            ("9.9.0.1", 10, true),
            ("9.9.0.1", 60, false),
            ("9.9.0.2", 10, false),
            ("9.9.0.3", 10, true),
            ("9.9.0.3", 58, false),
            ("9.9.0.4", 10, false),
            ("9.9.0.100", 10, false),
            ("192.168.1.20", 10, false),
            ("2a01::1", 10, false),
        ] {
            let found = tested.is_dead(ip(remote), at(opened));
            assert_eq!(found, is_dead, "{remote} at {opened}");
        }
    }
}
