//! One link: a session with another bus that stays open, for [`LinkMessage`]s.

use super::MeshError;
use super::session::Session;
use protocol::mesh::LinkMessage;
use rustix::event::PollFd;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// The ping interval. Pings also keep NAT mappings alive.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(5);
/// A link is closed after this time without a message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum age at which a link may be used for relaying.
const RELAY_AGE_MIN: Duration = Duration::from_secs(2);
/// The maximum number of messages per loop iteration, so that one member cannot block the bus.
const MESSAGES_PER_ITERATION_MAX: usize = 16;

/// An open link.
pub(super) struct Link {
    session: Session,
    /// The address that was dialled, or from which the peer has connected.
    pub(super) remote: SocketAddr,
    opened: Instant,
    pub(super) last_received: Instant,
    /// When the outstanding ping was sent.
    ping: Option<Instant>,
    pub(super) round_trip: Duration,
    /// Whether this node's view was sent on the link.
    pub(super) has_sent_view: bool,
    /// Why a message could not be sent. The next [`Link::receive`] returns it.
    failure: Option<MeshError>,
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
            round_trip: Duration::ZERO,
            has_sent_view: false,
            failure: None,
        };
        link.ping(now);
        link
    }

    pub(super) fn is_settled(&self, now: Instant) -> bool {
        now >= self.opened + RELAY_AGE_MIN
    }

    /// Sends a ping, unless one is pending.
    pub(super) fn ping(&mut self, now: Instant) {
        if self.ping.is_none() {
            self.ping = Some(now);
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
    pub(super) fn receive(&mut self, now: Instant) -> Result<Vec<LinkMessage>, MeshError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut messages = Vec::new();
        for _ in 0..MESSAGES_PER_ITERATION_MAX {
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

    pub(super) fn poll_fd(&self) -> PollFd<'_> {
        PollFd::from_borrowed_fd(self.session.as_fd(), self.session.poll_flags())
    }
}
