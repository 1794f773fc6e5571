//! The link state of another member: its addresses, its open links, and the time of the next
//! connection attempt.

use super::address_change::{LinkTest, SeenAddresses, TestedLinks};
use super::candidates::{Candidates, rank};
use super::link::{Attempt, Link};
use protocol::addresses::is_public_address;
use protocol::cluster::NodeKey;
use protocol::mesh::{LinkMessage, Neighbour, View};
use protocol::paths::ADDRESSES_MAX;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// The first delay between attempts to open a link. It doubles each time.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// The longest delay while there is no path to the member.
const RETRY_DELAY_UNREACHABLE_MAX: Duration = Duration::from_secs(5);
/// The longest delay while there is a path.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// The maximum number of incoming links. A member tries all addresses at once, and then closes the
/// links that it does not need.
const INCOMING_MAX: usize = ADDRESSES_MAX + 2;
/// The maximum number of link tests in progress: one for each end and address family.
const TESTS_MAX: usize = 4;
/// How long a failed link counts for a test. By then, TCP has closed the other connections itself.
const LOSS_TTL: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Peer {
    /// Its address in the roster.
    listed: Option<SocketAddr>,
    candidates: Candidates,
    /// The address of the last outgoing link, unless the roster has a newer one.
    last_reached: Option<SocketAddr>,
    /// At most one for each address family, so that the member sees both addresses of this node.
    outgoing: Vec<Link>,
    /// The oldest first.
    incoming: Vec<Link>,
    /// The last attempt to open a link, and the delay after it.
    last_attempt: Option<(Instant, Duration)>,
    seen: SeenAddresses,
    tests: Vec<LinkTest>,
    /// When the last link with each remote address has failed.
    losses: BTreeMap<IpAddr, Instant>,
}

impl Peer {
    pub(super) fn links(&self) -> impl Iterator<Item = &Link> {
        self.outgoing.iter().chain(&self.incoming)
    }

    pub(super) fn links_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.outgoing.iter_mut().chain(&mut self.incoming)
    }

    /// The best outgoing link.
    pub(super) fn direct(&self) -> Option<&Link> {
        self.outgoing
            .iter()
            .min_by_key(|link| self.rank(link.remote))
    }

    /// The sort key for addresses, best first. Ties go to the address in the roster.
    fn rank(&self, address: SocketAddr) -> impl Ord + use<> {
        (rank(address), Some(address) != self.listed)
    }

    /// Whether a link at `address` would be better than the current link for that address family.
    fn would_improve(&self, address: SocketAddr) -> bool {
        let links = self.outgoing.iter();
        let mut family = links.filter(|link| link.remote.is_ipv4() == address.is_ipv4());
        family.all(|link| self.rank(address) < self.rank(link.remote))
    }

    /// Ends the backoff, because an attempt is now more likely to succeed.
    fn retry_soon(&mut self) {
        if let Some((_, delay)) = &mut self.last_attempt {
            *delay = RETRY_DELAY_MIN;
        }
    }

    pub(super) fn listed(&self) -> Option<SocketAddr> {
        self.listed
    }

    pub(super) fn last_reached(&self) -> Option<SocketAddr> {
        self.last_reached
    }

    /// The addresses that this node has learned.
    pub(super) fn candidates(&self) -> Vec<SocketAddr> {
        self.candidates.sorted()
    }

    pub(super) fn set_listed(&mut self, listed: Option<SocketAddr>) {
        if self.listed != listed {
            // A link to the old address is dead.
            self.outgoing
                .retain(|link| Some(link.remote) != self.listed);
            (self.listed, self.last_reached) = (listed, None);
            self.retry_soon();
        }
    }

    pub(super) fn learn(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        for address in addresses.into_iter().take(ADDRESSES_MAX) {
            if self.candidates.learn(address) {
                self.retry_soon();
            }
        }
    }

    /// Learns an address at which another member has seen this one.
    pub(super) fn learn_reported(&mut self, address: SocketAddr, now: Instant) {
        self.observe(address.ip(), now);
        self.learn([address]);
    }

    /// Tests the links if the member appears at a new address.
    fn observe(&mut self, ip: IpAddr, now: Instant) {
        if self.seen.record(ip) {
            self.test_links(ip, now);
        }
    }

    /// Pings the links that may be dead now that one of the two nodes has `new_address`.
    pub(super) fn test_links(&mut self, new_address: IpAddr, now: Instant) {
        if self.tests.len() >= TESTS_MAX {
            return;
        }
        let round_trip = self.links().map(|link| link.round_trip).max();
        let test = LinkTest::new(new_address, round_trip.unwrap_or_default(), now);
        for link in self.links_mut().filter(|one| test.covers(one.remote.ip())) {
            link.ping(now);
        }
        self.tests.push(test);
    }

    pub(super) fn test_deadline(&self) -> Option<Instant> {
        self.tests.iter().map(|test| test.until).min()
    }

    /// Ends one test that is due, and closes the links that have not responded. There is a result
    /// only if a link was lost.
    pub(super) fn finish_test(&mut self, member: NodeKey, now: Instant) -> Option<TestedLinks> {
        let due = self.tests.iter().position(|test| test.until <= now)?;
        let test = self.tests.remove(due);
        self.retain_links(now, |one| {
            one.last_received >= test.started || !test.covers(one.remote.ip())
        });
        let working = self.links().map(|link| (link.remote.ip(), link.opened));
        (!self.losses.is_empty()).then(|| TestedLinks {
            member,
            test,
            lost: self.losses.keys().copied().collect(),
            working: working.collect(),
        })
    }

    /// Closes the links that do not work, and returns whether there were any.
    fn retain_links(&mut self, now: Instant, mut works: impl FnMut(&mut Link) -> bool) -> bool {
        let before = self.links().count();
        self.losses.retain(|_, at| now < *at + LOSS_TTL);
        for links in [&mut self.outgoing, &mut self.incoming] {
            let lost = links.extract_if(.., |link| !works(link));
            self.losses.extend(lost.map(|link| (link.remote.ip(), now)));
        }
        let has_failed = self.links().count() < before;
        if has_failed {
            self.retry_soon();
        }
        has_failed
    }

    /// See [`Link::observe_attempt`].
    pub(super) fn observe_attempt(&mut self, to: SocketAddr, attempt: Attempt, now: Instant) {
        if let Some(link) = self.outgoing.iter_mut().find(|link| link.remote == to) {
            link.observe_attempt(attempt, now);
        }
    }

    /// Closes a link that no longer proves a direct path, and returns its address. The last link is
    /// kept unless there is a relay, because it still carries gossip.
    pub(super) fn abandon_closed_port(
        &mut self,
        has_relay: impl FnOnce() -> bool,
    ) -> Option<SocketAddr> {
        let closed = self.outgoing.iter().position(Link::is_port_closed);
        let index = closed.filter(|_| self.links().count() > 1 || has_relay())?;
        self.retry_soon();
        Some(self.outgoing.remove(index).remote)
    }

    /// Keeps the link unless there is a link to a better address in the same family.
    pub(super) fn add_outgoing(&mut self, new: Link) {
        self.observe(new.remote.ip(), new.opened);
        if self.would_improve(new.remote) {
            self.outgoing
                .retain(|link| link.remote.is_ipv4() != new.remote.is_ipv4());
            self.outgoing.push(new);
            self.last_reached = self.direct().map(|link| link.remote);
        }
    }

    pub(super) fn add_incoming(&mut self, link: Link) {
        self.observe(link.remote.ip(), link.opened);
        if self.incoming.len() >= INCOMING_MAX {
            self.incoming.remove(0);
        }
        self.incoming.push(link);
        // The member may just have started.
        self.retry_soon();
    }

    /// Pings the outgoing links. The member pings the others, so they need a ping from here only if
    /// nothing else measures the round trip.
    pub(super) fn ping(&mut self, now: Instant) {
        let incoming = self
            .incoming
            .last_mut()
            .filter(|link| self.outgoing.is_empty() && link.needs_measurement(now));
        for link in self.outgoing.iter_mut().chain(incoming) {
            link.ping(now);
        }
    }

    /// Pings the outgoing links that cross the internet. If this node's address has changed, the
    /// member resets them, and they are opened again.
    pub(super) fn ping_public(&mut self, now: Instant) {
        let links = self.outgoing.iter_mut();
        for link in links.filter(|link| is_public_address(link.remote.ip())) {
            link.ping(now);
        }
    }

    /// Reads all links, and closes those that have failed. Also returns whether any has failed.
    /// Takes one of `events` for each of [`Peer::links`]; see [`Link::receive`].
    pub(super) fn receive(
        &mut self,
        mut events: impl Iterator<Item = bool>,
        now: Instant,
    ) -> (Vec<LinkMessage>, bool) {
        let mut messages = Vec::new();
        let read = |link: &mut Link| {
            let received = link.receive(events.next() != Some(false), now);
            received.map(|new| messages.extend(new)).is_ok()
        };
        let has_failed = self.retain_links(now, read);
        (messages, has_failed)
    }

    /// The addresses for which a link attempt is due. They are all tried at the same time.
    pub(super) fn take_due_attempts(&mut self, has_path: bool, now: Instant) -> Vec<SocketAddr> {
        let delay_max = match has_path {
            true => RETRY_DELAY_MAX,
            false => RETRY_DELAY_UNREACHABLE_MAX,
        };
        let delay = match self.last_attempt {
            None => RETRY_DELAY_MIN,
            Some((at, delay)) if now >= at + delay.min(delay_max) => RETRY_DELAY_MAX.min(delay * 2),
            Some(_) => return Vec::new(),
        };
        self.last_attempt = Some((now, delay));
        let mut addresses = self.candidates();
        addresses.extend(self.listed.filter(|listed| !addresses.contains(listed)));
        addresses.retain(|address| self.would_improve(*address));
        addresses
    }

    /// Describes the links for this node's view; `None` if there are none. `view` is the view that
    /// the member has sent.
    pub(super) fn describe(&self, view: Option<&View>, now: Instant) -> Option<Neighbour> {
        let round_trip = self.direct().or(self.incoming.last())?.round_trip;
        // Includes only first-hand addresses, so that stale ones do not circulate: working
        // addresses, addresses that the member advertises, and the IPs that it connects from. Those
        // IPs get the member's listening port, in case its router forwards that port.
        let named = view.map_or(&[][..], |view| &view.addresses);
        let port = named.first().map(SocketAddr::port);
        let incoming = self.incoming.iter();
        let seen = incoming.filter_map(|link| Some((link.remote.ip(), port?).into()));
        let working = self.outgoing.iter().map(|link| link.remote);
        let mut addresses = Candidates::default();
        for address in seen.chain(named.iter().copied()).chain(working) {
            addresses.learn(address);
        }
        Some(Neighbour {
            reached_at: self.direct().map(|link| link.remote),
            connects_in: !self.incoming.is_empty(),
            is_settled: self.links().any(|link| link.is_settled(now)),
            round_trip_us: round_trip.as_micros().try_into().unwrap_or(u32::MAX),
            addresses: addresses.sorted(),
        })
    }
}
