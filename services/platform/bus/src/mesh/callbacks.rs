//! The connections that members have asked this node to open, until their ticket is sent.
//!
//! After a change of address, a request can arrive while the link to its sender is dead or missing.
//! So each request follows that link until it expires.

use super::MeshError;
use super::link::Attempt;
use super::session::present_ticket;
use crate::sockets;
use protocol::bus::REMOTE_TIMEOUT_MS;
use protocol::cluster::NodeKey;
use protocol::mesh::Ticket;
use protocol::paths::Contact;
use rustix::event::{PollFd, PollFlags};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// The maximum number of pending requests of one member.
const PER_MEMBER_MAX: usize = 24;

/// The pending requests, oldest first.
#[derive(Default)]
pub(super) struct Callbacks(Vec<Callback>);

struct Callback {
    member: NodeKey,
    ticket: Ticket,
    until: Instant,
    /// The address and the start of the last attempt.
    dialled: Option<(SocketAddr, Instant)>,
    /// The socket of that attempt, unless it has failed.
    socket: Option<OwnedFd>,
}

impl Callbacks {
    /// At the limit, this replaces the member's oldest request.
    pub(super) fn add(&mut self, member: NodeKey, ticket: Ticket, now: Instant) {
        if self.0.iter().filter(|one| one.member == member).count() >= PER_MEMBER_MAX
            && let Some(oldest) = self.0.iter().position(|one| one.member == member)
        {
            self.0.remove(oldest);
        }
        self.0.push(Callback {
            member,
            ticket,
            until: now + Duration::from_millis(REMOTE_TIMEOUT_MS),
            dialled: None,
            socket: None,
        });
    }

    /// Returns the attempts that have ended. `address_of` gives the address of a member's link.
    pub(super) fn advance(
        &mut self,
        address_of: impl Fn(&NodeKey) -> Option<SocketAddr>,
        now: Instant,
    ) -> Vec<(Contact, Result<OwnedFd, MeshError>)> {
        let mut ended = Vec::new();
        self.0.retain(|one| now < one.until);
        self.0.retain_mut(|one| {
            let Some(address) = address_of(&one.member) else {
                (one.dialled, one.socket) = (None, None);
                return true;
            };
            let result = one.connect(address, now).transpose();
            let is_done = matches!(result, Some(Ok(_)));
            ended.extend(result.map(|result| ((one.member, address), result)));
            !is_done
        });
        ended
    }

    /// The attempts that have not succeeded.
    pub(super) fn attempts(&self) -> impl Iterator<Item = (Contact, Attempt)> {
        self.0.iter().filter_map(|one| {
            let (address, started) = one.dialled?;
            let attempt = match one.socket {
                Some(_) => Attempt::Pending { started },
                None => Attempt::Failed { started },
            };
            Some(((one.member, address), attempt))
        })
    }

    pub(super) fn poll_set(&self) -> impl Iterator<Item = PollFd<'_>> {
        let sockets = self.0.iter().flat_map(|one| &one.socket);
        sockets.map(|socket| PollFd::new(socket, PollFlags::OUT))
    }
}

impl Callback {
    /// Makes progress. Returns the connection when the ticket has been sent.
    fn connect(&mut self, address: SocketAddr, now: Instant) -> Result<Option<OwnedFd>, MeshError> {
        let socket = match self.socket.take() {
            _ if self.dialled.is_none_or(|(last, _)| last != address) => {
                self.dialled = Some((address, now));
                sockets::dial(address)?
            }
            Some(socket) => socket,
            None => return Ok(None),
        };
        if !sockets::is_connected(socket.as_fd())? {
            self.socket = Some(socket);
            return Ok(None);
        }
        present_ticket(socket.as_fd(), self.ticket)?;
        Ok(Some(socket))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::tests::closed_port;
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    const MEMBER: NodeKey = NodeKey([1; 32]);

    /// Waits for the attempts at `address`, and returns whether each has succeeded.
    fn results(callbacks: &mut Callbacks, address: SocketAddr, now: Instant) -> Vec<bool> {
        let mut ended = callbacks.advance(|_| Some(address), now);
        while callbacks.poll_set().next().is_some() {
            ended.extend(callbacks.advance(|_| Some(address), now));
        }
        ended.iter().map(|(_, result)| result.is_ok()).collect()
    }

    #[test]
    fn request_follows_the_link_to_a_new_address() {
        let (mut callbacks, now) = (Callbacks::default(), Instant::now());
        callbacks.add(MEMBER, [7; 16], now);
        assert!(callbacks.advance(|_| None, now).is_empty());

        let (_port, closed) = closed_port();
        assert_eq!(results(&mut callbacks, closed, now), [false]);
        assert!(results(&mut callbacks, closed, now).is_empty());

        // A listener with a full backlog drops packets, like a withdrawn address.
        let (port, silent) = closed_port();
        rustix::net::listen(&port, 0).unwrap();
        let _queued = TcpStream::connect(silent).unwrap();
        rustix::event::poll(&mut [PollFd::new(&port, PollFlags::IN)], None).unwrap();
        assert!(callbacks.advance(|_| Some(silent), now).is_empty());

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(results(&mut callbacks, address, now), [true]);
        let (mut stream, mut sent) = (listener.accept().unwrap().0, Vec::new());
        stream.read_to_end(&mut sent).unwrap();
        assert!(sent.ends_with(&[7; 16]));
        assert!(results(&mut callbacks, closed, now).is_empty());
    }

    #[test]
    fn requests_are_limited_for_each_member_and_expire() {
        let (mut callbacks, now) = (Callbacks::default(), Instant::now());
        callbacks.add(NodeKey([2; 32]), [0; 16], now);
        for number in 0..100 {
            callbacks.add(MEMBER, [number; 16], now);
        }
        let [(_one, first), (_other, second)] = [closed_port(), closed_port()];
        let attempts = results(&mut callbacks, first, now).len();
        assert_eq!(attempts, PER_MEMBER_MAX + 1);
        let later = now + Duration::from_millis(REMOTE_TIMEOUT_MS);
        assert!(results(&mut callbacks, second, later).is_empty());
    }
}
