//! Crossings: connections that this node relays between two other members. They are tracked here
//! until both members have connected.

use protocol::bus::REMOTE_TIMEOUT_MS;
use protocol::cluster::NodeKey;
use protocol::mesh::Ticket;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// The maximum number of incomplete crossings that one member may have requested.
const PER_MEMBER_MAX: usize = 16;

/// The sockets of two members, between which this node copies bytes in both directions.
pub(crate) type Crossing = [(NodeKey, OwnedFd); 2];

/// One end of a crossing.
struct End {
    member: NodeKey,
    ticket: Ticket,
    socket: Option<OwnedFd>,
}

/// The incomplete crossings with their deadlines. In each, the requester's end comes first.
#[derive(Default)]
pub(super) struct Crossings(Vec<([End; 2], Instant)>);

impl Crossings {
    /// Expects a connection with each ticket. Returns false if the first member has too many
    /// incomplete crossings.
    pub(super) fn expect(&mut self, ends: [(NodeKey, Ticket); 2], now: Instant) -> bool {
        let [(requester, _), _] = ends;
        let pending = self.0.iter();
        let pending = pending.filter(|([first, _], _)| first.member == requester);
        if pending.count() >= PER_MEMBER_MAX {
            return false;
        }
        let ends = ends.map(|(member, ticket)| End {
            member,
            ticket,
            socket: None,
        });
        self.0
            .push((ends, now + Duration::from_millis(REMOTE_TIMEOUT_MS)));
        true
    }

    /// Takes a connection that has presented `ticket`, or closes it if none is expected. Returns
    /// the crossing that it completes.
    pub(super) fn add_connection(&mut self, ticket: Ticket, socket: OwnedFd) -> Option<Crossing> {
        let mut ends = self.0.iter_mut().flat_map(|(ends, _)| ends);
        let end = ends.find(|end| end.ticket == ticket && end.socket.is_none())?;
        end.socket = Some(socket);
        let mut all = self.0.iter();
        let complete = all.position(|(ends, _)| ends.iter().all(|end| end.socket.is_some()))?;
        let ([one, other], _) = self.0.remove(complete);
        Some([(one.member, one.socket?), (other.member, other.socket?)])
    }

    pub(super) fn remove_expired(&mut self, now: Instant) {
        self.0.retain(|(_, until)| now < *until);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    const A: NodeKey = NodeKey([1; 32]);
    const B: NodeKey = NodeKey([2; 32]);

    fn socket() -> OwnedFd {
        tempfile::tempfile().unwrap().into()
    }

    #[test]
    fn each_ticket_admits_one_connection() {
        let mut crossings = Crossings::default();
        assert!(crossings.expect([(A, [1; 16]), (B, [2; 16])], Instant::now()));
        for ticket in [3, 2, 2] {
            assert!(crossings.add_connection([ticket; 16], socket()).is_none());
        }
        let [(first, _), (second, _)] = crossings.add_connection([1; 16], socket()).unwrap();
        assert_eq!((first, second), (A, B));
        assert!(crossings.0.is_empty());
    }

    #[test]
    fn requests_are_limited_per_member_and_expire() {
        let (mut crossings, now) = (Crossings::default(), Instant::now());
        let (from_a, from_b) = ([(A, [1; 16]), (B, [2; 16])], [(B, [3; 16]), (A, [4; 16])]);
        assert!((0..PER_MEMBER_MAX).all(|_| crossings.expect(from_a, now)));
        assert!(!crossings.expect(from_a, now) && crossings.expect(from_b, now));
        crossings.remove_expired(now + Duration::from_millis(REMOTE_TIMEOUT_MS));
        assert!(crossings.expect(from_a, now));
    }
}
