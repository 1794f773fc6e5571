//! The links with all other members, and the topology information that this node receives over
//! them.
//!
//! Each node tries to keep an outgoing link to every member. So an outgoing link proves that a
//! direct connection works, and an incoming link proves that the member can connect back.

use super::address_change::{SeenAddresses, TestedLinks};
use super::link::{Attempt, Link, PING_INTERVAL};
use super::peer::Peer;
use super::session::Session;
use super::topology::Topology;
use crate::connections::have_events;
use crate::sockets::{INTERNET_V4, source_for, stable_ipv6_address};
use protocol::cluster::{NodeKey, Roster, address_of};
use protocol::mesh::{LinkMessage, View};
use protocol::paths::{ADDRESSES_MAX, AddressBook, Contact, OnlyRelay, Path, Paths};
use rustix::event::{PollFd, PollFlags};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

/// The minimum interval between updates of a changed view, and the longer interval that applies if
/// only round-trip times have changed.
const VIEW_INTERVAL_MIN: Duration = Duration::from_secs(1);
const VIEW_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The interval at which this node's addresses and the topology are checked.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Pings are due this much earlier, so that they do not miss the tick that wakes the bus.
const TICK_JITTER: Duration = Duration::from_millis(100);
/// How long a zone must be the only relay before that is reported. A link failure looks the same
/// until it has timed out on all nodes.
const ONLY_RELAY_DELAY: Duration = Duration::from_secs(15);

/// The links of this node.
pub(crate) struct Links {
    /// The address of the mesh listener.
    bound: SocketAddr,
    own_addresses: Vec<SocketAddr>,
    /// The addresses at which neighbours have seen this node.
    reported_addresses: SeenAddresses,
    /// The node through which this one has joined.
    inviter: Option<Contact>,
    peers: BTreeMap<NodeKey, Peer>,
    topology: Topology,
    /// The view last sent to all neighbours, without round-trip times, and when it was sent.
    sent_view: Option<(View, Instant)>,
    only_relay: Option<(OnlyRelay, Instant)>,
    next_ping: Instant,
    next_refresh: Instant,
    /// Whether the topology must be recomputed.
    is_outdated: bool,
    computed_at: Instant,
}

impl Links {
    pub(super) fn new(own: NodeKey, bound: SocketAddr) -> Self {
        Self {
            bound,
            own_addresses: Vec::new(),
            reported_addresses: SeenAddresses::default(),
            inviter: None,
            peers: BTreeMap::new(),
            topology: Topology {
                own,
                views: BTreeMap::new(),
            },
            sent_view: None,
            only_relay: None,
            next_ping: Instant::now(),
            next_refresh: Instant::now(),
            is_outdated: true,
            computed_at: Instant::now(),
        }
    }

    /// Closes the links with former members. A node that is not a member has no links.
    pub(super) fn update_roster(&mut self, roster: &Roster) {
        let own = self.topology.own;
        let is_member = roster.member(&own).is_some();
        let mut before = std::mem::take(&mut self.peers);
        for node in roster.members().filter(|node| is_member && node.key != own) {
            let mut peer = before.remove(&node.key).unwrap_or_default();
            peer.set_listed(address_of(&node.mesh));
            let inviter = self.inviter.take_if(|(key, _)| *key == node.key);
            peer.learn(inviter.map(|(_, address)| address));
            self.peers.insert(node.key, peer);
        }
        self.is_outdated = true;
    }

    /// Adds the addresses that membership has stored.
    pub(crate) fn restore(&mut self, book: AddressBook) {
        for (key, addresses) in book {
            if let Some(peer) = self.peers.get_mut(&key) {
                peer.learn(addresses);
            }
        }
    }

    /// Remembers the address at which the inviting node responded. The roster may have only its LAN
    /// address.
    pub(super) fn set_inviter(&mut self, contact: Contact) {
        self.inviter = Some(contact);
        self.find_own_addresses();
    }

    /// Adds a link that this node has opened to `address`.
    pub(super) fn add_outgoing(&mut self, (key, address): Contact, session: Session) {
        if let Some(peer) = self.peers.get_mut(&key) {
            peer.add_outgoing(Link::new(session, address, Instant::now()));
            self.is_outdated = true;
        }
    }

    /// Adds a link that a member has opened from `address`.
    pub(super) fn add_incoming(&mut self, (key, address): Contact, session: Session) {
        if let Some(peer) = self.peers.get_mut(&key) {
            peer.add_incoming(Link::new(session, address, Instant::now()));
            self.is_outdated = true;
        }
    }

    /// Whether `address` belongs to this node as well as to `to`. Many home networks use the same
    /// private addresses.
    pub(super) fn is_ambiguous(&self, to: &NodeKey, address: &SocketAddr) -> bool {
        *to != self.topology.own && self.own_addresses.contains(address)
    }

    /// The best path to a member.
    pub(crate) fn path(&self, key: &NodeKey) -> Option<Path> {
        self.topology.route(key).map(|route| route.path)
    }

    /// Whether there is a link with a member, in either direction.
    pub(crate) fn has_link(&self, key: &NodeKey) -> bool {
        let peer = self.peers.get(key);
        peer.is_some_and(|peer| peer.links().next().is_some())
    }

    /// Whether both this node and `to` can connect to `relay`.
    pub(super) fn can_relay(&self, relay: &NodeKey, to: &NodeKey) -> bool {
        self.direct_address(relay).is_some() && self.topology.relays_for(relay, to)
    }

    /// The last working address of a member that has no path. The roster may have only its LAN
    /// address.
    pub(crate) fn last_reached(&self, key: &NodeKey) -> Option<SocketAddr> {
        self.peers.get(key)?.last_reached()
    }

    /// The address of the outgoing link to a member.
    pub(super) fn direct_address(&self, key: &NodeKey) -> Option<SocketAddr> {
        Some(self.peers.get(key)?.direct()?.remote)
    }

    /// The IP addresses of the links. Unlike the other addresses, these are authenticated.
    pub(super) fn connected_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let links = self.peers.values().flat_map(Peer::links);
        links.map(|link| link.remote.ip())
    }

    /// Sends a message over the link that last received data from the member. Returns false if
    /// there is no link.
    pub(super) fn send(&mut self, to: &NodeKey, message: &LinkMessage) -> bool {
        let peer = self.peers.get_mut(to).into_iter();
        let links = peer.flat_map(Peer::links_mut);
        let link = links.max_by_key(|link| link.last_received);
        link.map(|link| link.send(message)).is_some()
    }

    /// Sends a gossip datagram on the best path.
    pub(crate) fn send_gossip(&mut self, to: NodeKey, datagram: Vec<u8>) {
        match self.path(&to) {
            Some(Path::Relayed(relay)) => {
                self.send(&relay, &LinkMessage::ForwardGossip { to, datagram })
            }
            _ => self.send(&to, &LinkMessage::Gossip(datagram)),
        };
    }

    /// Reads all links, and closes those that have failed. Applies received views, and returns all
    /// other messages with their senders.
    pub(super) fn receive(&mut self, now: Instant) -> Vec<(NodeKey, LinkMessage)> {
        let (mut received, mut has_any_failed) = (Vec::new(), false);
        let sockets = self.peers.values().flat_map(Peer::links).map(Link::socket);
        let mut events = have_events(sockets, PollFlags::IN).into_iter();
        for (key, peer) in &mut self.peers {
            let (messages, has_failed) = peer.receive(&mut events, now);
            received.extend(messages.into_iter().map(|message| (*key, message)));
            has_any_failed |= has_failed;
            let has_relay = || self.topology.relayed_route(key).is_some();
            if let Some(address) = peer.abandon_closed_port(has_relay) {
                runtime::warn!("{address} accepts no new connections; using another path");
                self.is_outdated = true;
            }
        }
        if has_any_failed {
            self.is_outdated = true;
            // A change of this node's address breaks all links at once.
            self.peers.values_mut().for_each(|one| one.ping_public(now));
        }
        let others = received.into_iter().filter_map(|received| match received {
            (key, LinkMessage::View(view)) => {
                self.apply_view(key, view, now);
                None
            }
            other => Some(other),
        });
        others.collect()
    }

    fn apply_view(&mut self, sender: NodeKey, view: View, now: Instant) {
        for (key, neighbour) in &view.neighbours {
            for address in neighbour.addresses.iter().take(ADDRESSES_MAX) {
                if let Some(peer) = self.peers.get_mut(key) {
                    peer.learn_reported(*address, now);
                } else if *key == self.topology.own {
                    self.learn_own(*address, now);
                }
            }
        }
        self.topology.views.insert(sender, view);
        self.is_outdated = true;
    }

    fn learn_own(&mut self, address: SocketAddr, now: Instant) {
        if self.reported_addresses.record(address.ip()) {
            for peer in self.peers.values_mut() {
                peer.test_links(address.ip(), now);
            }
        }
    }

    /// See [`Link::observe_attempt`].
    pub(super) fn observe_attempt(&mut self, (key, to): Contact, attempt: Attempt, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&key) {
            peer.observe_attempt(to, attempt, now);
        }
    }

    /// See [`Peer::ping_public`].
    pub(super) fn ping_public(&mut self, key: &NodeKey) {
        if let Some(peer) = self.peers.get_mut(key) {
            peer.ping_public(Instant::now());
        }
    }

    pub(super) fn test_deadline(&self) -> Option<Instant> {
        self.peers.values().filter_map(Peer::test_deadline).min()
    }

    /// Ends the link tests that are due, at most one for each member.
    pub(super) fn finish_tests(&mut self, now: Instant) -> Vec<TestedLinks> {
        let peers = self.peers.iter_mut();
        let tested = Vec::from_iter(peers.filter_map(|(key, peer)| peer.finish_test(*key, now)));
        self.is_outdated |= !tested.is_empty();
        tested
    }

    /// Sends the pings that are due, recomputes the topology, and sends changes to the neighbours.
    /// Returns whether the paths may have changed.
    pub(super) fn refresh(&mut self, roster: Option<&Roster>, now: Instant) -> bool {
        if self.next_ping <= now {
            self.next_ping = now + PING_INTERVAL - TICK_JITTER;
            self.peers.values_mut().for_each(|peer| peer.ping(now));
        }
        if self.next_refresh <= now {
            self.next_refresh = now + REFRESH_INTERVAL;
            self.find_own_addresses();
            let found = roster.and_then(|roster| self.topology.only_relay(roster));
            let since = self.only_relay.take().map_or(now, |(_, since)| since);
            self.only_relay = found.map(|found| (found, since));
        }
        // Two homes with new addresses may be waiting for a relay.
        let has_settled = |link: &Link| link.is_settled(now) && !link.is_settled(self.computed_at);
        self.is_outdated |= self.peers.values().flat_map(Peer::links).any(has_settled);
        if !std::mem::take(&mut self.is_outdated) {
            return false;
        }
        self.computed_at = now;
        let view = self.own_view(now);
        let views = &mut self.topology.views;
        views.retain(|key, _| view.neighbours.contains_key(key));
        views.insert(self.topology.own, view.clone());
        self.announce(view, now);
        true
    }

    /// Finds this node's addresses. For a wildcard listener, they are the source addresses of this
    /// host's routes.
    fn find_own_addresses(&mut self) {
        self.is_outdated = true;
        if !self.bound.ip().is_unspecified() {
            self.own_addresses = vec![self.bound];
            return;
        }
        // Without a default route, a route to another member reveals the address.
        let members = self.peers.values().filter_map(|peer| peer.listed());
        let mut members = members.chain(self.inviter.map(|(_, address)| address));
        let v4 = source_for(INTERNET_V4);
        let v6 = stable_ipv6_address().filter(|_| self.bound.is_ipv6());
        let first = v4.or(v6).or_else(|| members.find_map(source_for));
        let first = first.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let all = [Some(first), v6.filter(|v6| *v6 != first)].into_iter();
        let with_port = |ip| SocketAddr::new(ip, self.bound.port());
        self.own_addresses = all.flatten().map(with_port).collect();
    }

    fn own_view(&mut self, now: Instant) -> View {
        let neighbours = self.peers.iter_mut().filter_map(|(key, peer)| {
            let neighbour = peer.describe(self.topology.views.get(key), now)?;
            peer.learn(neighbour.addresses.iter().copied());
            Some((*key, neighbour))
        });
        let neighbours = neighbours.collect();
        // Only the neighbours know the address of this node's router.
        let mut addresses = self.own_addresses.clone();
        for (key, address) in self.topology.reachable() {
            if key == self.topology.own && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        View {
            addresses,
            neighbours,
        }
    }

    fn announce(&mut self, view: View, now: Instant) {
        let mut shape = view.clone();
        for neighbour in shape.neighbours.values_mut() {
            neighbour.round_trip_us = 0;
        }
        let (is_changed, age) = match &self.sent_view {
            Some((sent, at)) => (*sent != shape, now - *at),
            None => (true, Duration::MAX),
        };
        let is_due = age >= VIEW_INTERVAL_MAX || (is_changed && age >= VIEW_INTERVAL_MIN);
        let message = LinkMessage::View(view);
        // Sent on all links, because one may be dead without having timed out.
        let links = self.peers.values_mut().flat_map(Peer::links_mut);
        for link in links.filter(|link| is_due || !link.has_sent_view) {
            link.send(&message);
            link.has_sent_view = true;
        }
        match is_due {
            true => self.sent_view = Some((shape, now)),
            false => self.is_outdated = is_changed,
        }
    }

    /// The members and addresses for which a link attempt is due.
    pub(super) fn take_due_attempts(&mut self, now: Instant) -> Vec<Contact> {
        let mut due = Vec::new();
        for (key, peer) in &mut self.peers {
            let addresses = peer.take_due_attempts(self.topology.route(key).is_some(), now);
            due.extend(addresses.into_iter().map(|address| (*key, address)));
        }
        due
    }

    /// The report for membership.
    pub(crate) fn paths(&self) -> Paths {
        let keys = self.peers.keys();
        let routes = keys.filter_map(|key| Some((*key, self.topology.route(key)?)));
        let peers = self.peers.iter();
        let addresses = peers.map(|(key, peer)| (*key, peer.candidates()));
        let only_relay = self.only_relay.as_ref();
        let only_relay = only_relay.filter(|(_, since)| since.elapsed() >= ONLY_RELAY_DELAY);
        Paths {
            own: self.own_addresses.clone(),
            routes: routes.collect(),
            connected: self.connected_addresses().collect(),
            reachable: self.topology.reachable(),
            only_relay: only_relay.map(|(found, _)| found.clone()),
            addresses: addresses.filter(|(_, all)| !all.is_empty()).collect(),
        }
    }

    pub(super) fn poll_set(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.peers.values().flat_map(Peer::links).map(Link::poll_fd)
    }
}
