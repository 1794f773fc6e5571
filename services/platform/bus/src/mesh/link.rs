//! One link: a session with another bus that stays open, for [`LinkMessage`]s.

use super::MeshError;
use super::session::Session;
use protocol::mesh::LinkMessage;
use rustix::event::PollFd;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// The ping interval. Pings also keep NAT mappings alive.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(5);
/// The interval of pings that only measure the round trip, because the peer pings the link, too.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(60);
/// A younger link is measured at the ping interval, because a node that starts responds slowly.
const MEASURED_AGE_MIN: Duration = Duration::from_secs(30);
/// A link is closed after this time without a message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum age at which a link may be used for relaying.
const RELAY_AGE_MIN: Duration = Duration::from_secs(2);
/// A TCP connection has stalled after this time plus [`STALL_ROUND_TRIPS`]: three SYNs were lost.
const STALL_TIME_MIN: Duration = Duration::from_secs(4);
const STALL_ROUND_TRIPS: u32 = 3;
/// The maximum number of messages per loop iteration, so that one member cannot block the bus.
const MESSAGES_PER_ITERATION_MAX: usize = 16;

/// The state of a new TCP connection to the address of a link.
#[derive(Clone, Copy)]
pub(super) enum Attempt {
    Pending { started: Instant },
    Failed { started: Instant },
    Connected,
}

/// An open link.
pub(super) struct Link {
    session: Session,
    /// The address that was dialled, or from which the peer has connected.
    pub(super) remote: SocketAddr,
    pub(super) opened: Instant,
    pub(super) last_received: Instant,
    /// When the outstanding ping was sent.
    ping: Option<Instant>,
    last_ping: Instant,
    pub(super) round_trip: Duration,
    /// Whether this node's view was sent on the link.
    pub(super) has_sent_view: bool,
    /// Why a message could not be sent. The next [`Link::receive`] returns it.
    failure: Option<MeshError>,
    /// When a later connection to the same address has failed or stalled, unless one has succeeded
    /// since.
    attempt_failed: Option<Instant>,
}

impl Link {
    pub(super) fn new(mut session: Session, remote: SocketAddr, now: Instant) -> Self {
        session.keep_open();
        let mut link = Self {
            session,
            remote,
            opened: now,
            last_received: now,
            ping: None,
            last_ping: now,
            round_trip: Duration::ZERO,
            has_sent_view: false,
            failure: None,
            attempt_failed: None,
        };
        link.ping(now);
        link
    }

    pub(super) fn is_settled(&self, now: Instant) -> bool {
        now >= self.opened + RELAY_AGE_MIN
    }

    /// Whether the round trip should be measured again.
    pub(super) fn needs_measurement(&self, now: Instant) -> bool {
        now < self.opened + MEASURED_AGE_MIN || now >= self.last_ping + MEASUREMENT_INTERVAL
    }

    /// Pings the link if a later attempt has failed or stalled, to find out whether the peer is up.
    pub(super) fn observe_attempt(&mut self, attempt: Attempt, now: Instant) {
        let stall_time = STALL_TIME_MIN + self.round_trip * STALL_ROUND_TRIPS;
        let started = match attempt {
            Attempt::Connected => {
                self.attempt_failed = None;
                return;
            }
            Attempt::Pending { started } if now < started + stall_time => return,
            Attempt::Pending { started } | Attempt::Failed { started } => started,
        };
        if self.opened < started && self.attempt_failed.is_none() {
            self.attempt_failed = Some(now);
            self.ping(now);
        }
    }

    /// Whether the link works although new connections do not. A router that loses its port
    /// forwarding keeps the established connections.
    pub(super) fn is_port_closed(&self) -> bool {
        self.attempt_failed
            .is_some_and(|at| self.last_received > at)
    }

    /// Sends a ping, unless one is pending.
    pub(super) fn ping(&mut self, now: Instant) {
        if self.ping.is_none() {
            (self.ping, self.last_ping) = (Some(now), now);
            self.send(&LinkMessage::Ping);
        }
    }

    /// Sends a message without blocking. The link fails if the peer has left too much unread.
    pub(super) fn send(&mut self, message: &LinkMessage) {
        if self.failure.is_none() {
            let queued = self.session.send(message);
            self.failure = queued.and_then(|()| self.session.flush()).err();
        }
    }

    /// The messages that have arrived, except pings and their replies. An error ends the link.
    /// `has_event` is the result of polling [`Link::socket`] after `now`.
    pub(super) fn receive(
        &mut self,
        has_event: bool,
        now: Instant,
    ) -> Result<Vec<LinkMessage>, MeshError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut messages = Vec::new();
        let limit = match has_event || self.session.has_backlog() {
            true => MESSAGES_PER_ITERATION_MAX,
            false => 0,
        };
        for _ in 0..limit {
            let Some(message) = self.session.receive()? else {
                break;
            };
            self.last_received = now;
            match message {
                LinkMessage::Ping => self.send(&LinkMessage::Pong),
                LinkMessage::Pong => {
                    self.round_trip = self.ping.take().map_or(self.round_trip, |at| now - at);
                }
                other => messages.push(other),
            }
        }
        match now < self.last_received + IDLE_TIMEOUT {
            true => Ok(messages),
            false => Err(MeshError::Timeout),
        }
    }

    pub(super) fn socket(&self) -> BorrowedFd<'_> {
        self.session.as_fd()
    }

    pub(super) fn poll_fd(&self) -> PollFd<'_> {
        PollFd::from_borrowed_fd(self.socket(), self.session.poll_flags())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::mesh::Identity;
    use crate::mesh::peer::Peer;
    use std::os::unix::net::UnixStream;

    fn link(host: u8, opened: Instant) -> Link {
        let identity = Identity::from_seed(&[1; 32]).unwrap();
        let (socket, _) = UnixStream::pair().unwrap();
        let session = Session::new(socket.into(), identity.dial(identity.key()).unwrap());
        Link::new(session, ([9, 9, 0, host], 3901).into(), opened)
    }

    #[test]
    fn port_is_closed_if_only_a_later_connection_fails() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let failed = |time| Attempt::Failed { started: at(time) };
        let pending = |time| Attempt::Pending { started: at(time) };
        let recovered = vec![pending(5), Attempt::Connected];
        for (case, host, attempts, round_trip, last_received, is_closed) in [
            ("refused", 1, vec![failed(9)], 0, 11, true),
            ("dropped", 1, vec![pending(5)], 0, 11, true),
            ("in progress", 1, vec![pending(7)], 0, 11, false),
            ("congested line", 1, vec![pending(5)], 1, 11, false),
            ("late success", 1, recovered, 0, 11, false),
            ("other address", 2, vec![failed(9)], 0, 11, false),
            ("older than the link", 1, vec![failed(1)], 0, 11, false),
            ("dead peer", 1, vec![failed(9)], 0, 10, false),
        ] {
            let (mut peer, mut link) = (Peer::default(), link(1, at(2)));
            link.round_trip = Duration::from_secs(round_trip);
            link.last_received = at(last_received);
            peer.add_outgoing(link);
            for attempt in attempts {
                peer.observe_attempt(([9, 9, 0, host], 3901).into(), attempt, at(10));
            }
            assert_eq!(peer.abandon_closed_port(|| false), None, "the only path");
            let closed = peer.abandon_closed_port(|| true);
            assert_eq!(closed.is_some(), is_closed, "{case}");
            assert_eq!(peer.direct().is_none(), is_closed, "{case}");
        }
    }

    #[test]
    fn new_address_closes_only_silent_links() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let identity = Identity::from_seed(&[1; 32]).unwrap();
        for (last_received, round_trip_ms, is_kept) in [(4, 0, false), (6, 0, true), (4, 400, true)]
        {
            let (mut peer, mut old) = (Peer::default(), link(1, start));
            old.last_received = at(last_received);
            old.round_trip = Duration::from_millis(round_trip_ms);
            peer.add_outgoing(old);
            peer.add_incoming(link(2, at(5)));
            assert!(peer.finish_test(identity.key(), at(5)).is_none());
            assert_eq!(peer.finish_test(identity.key(), at(7)).is_none(), is_kept);
            assert_eq!(peer.direct().is_some(), is_kept);
            assert_eq!(peer.links().count(), 1 + usize::from(is_kept));
        }
    }

    #[test]
    fn incoming_link_is_rarely_pinged() {
        let pings_in_ten_minutes = |add: fn(&mut Peer, Link)| {
            let (socket, _other_end) = UnixStream::pair().unwrap();
            let identity = Identity::from_seed(&[1; 32]).unwrap();
            let session = Session::new(socket.into(), identity.dial(identity.key()).unwrap());
            let (mut peer, start) = (Peer::default(), Instant::now());
            let remote = SocketAddr::from(([127, 0, 0, 1], 3901));
            add(&mut peer, Link::new(session, remote, start));
            let mut pings = 0;
            for tick in 1..=120_u32 {
                peer.links_mut().for_each(|link| link.ping = None);
                peer.ping(start + PING_INTERVAL * tick);
                pings += peer.links().filter(|link| link.ping.is_some()).count();
            }
            pings
        };
        assert_eq!(pings_in_ten_minutes(Peer::add_outgoing), 120);
        assert_eq!(pings_in_ten_minutes(Peer::add_incoming), 14);
    }
}
