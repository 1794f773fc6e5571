//! A session that this bus starts, from path selection to the other bus's response.
//!
//! On every path, this bus is the TLS client and checks the other node's key. Only the origin of
//! the TCP connection differs.

use super::links::Links;
use super::session::{Session, present_ticket};
use super::{Identity, MeshError};
use crate::sockets;
use protocol::bus::BusError;
use protocol::cluster::NodeKey;
use protocol::mesh::{LinkMessage, OpenRemote, Ticket};
use protocol::paths::{Contact, Path};
use rustix::event::{PollFd, PollFlags};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Instant;

/// The purpose of an outgoing session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// For the call `id` of a local service. `until` is set if the call is for a placed service,
    /// and is the overall deadline for attempts across all of its nodes.
    Service {
        client: String,
        id: u32,
        until: Option<Instant>,
    },
    /// For this node itself, to join the cluster.
    Join,
    /// For this bus itself, as a link.
    Link,
}

impl Purpose {
    /// Whether the call may be retried on another node.
    pub(crate) fn is_for_placed_service(&self) -> bool {
        matches!(self, Self::Service { until: Some(_), .. })
    }

    pub(super) fn is_for_client(&self, name: &str) -> bool {
        matches!(self, Self::Service { client, .. } if client == name)
    }
}

/// The peer and the request of an outgoing session.
pub(crate) struct Dial {
    pub(crate) purpose: Purpose,
    /// The other node: its name, or a description.
    pub(crate) node: String,
    pub(crate) key: NodeKey,
    pub(crate) open: OpenRemote,
}

/// A session that this bus has started.
pub(super) struct Outgoing {
    pub(super) dial: Dial,
    pub(super) path: Path,
    /// Where to connect if no path is left.
    pub(super) address: Option<SocketAddr>,
    pub(super) state: State,
    pub(super) until: Instant,
}

pub(super) enum State {
    /// The other node was asked to connect with this ticket.
    AwaitingCallback(Ticket),
    /// The relay was asked to expect this ticket.
    AwaitingRelay(Ticket),
    /// The TCP connection is in progress. It has a ticket if it goes to a relay.
    Connecting {
        socket: OwnedFd,
        ticket: Option<Ticket>,
        to: Contact,
        started: Instant,
    },
    /// The TCP connection is ready for the handshake.
    Connected(OwnedFd),
    /// The request is sent when the handshake is complete. Then the session waits for the response.
    Handshake(Box<Session>),
    Failed(MeshError),
}

impl State {
    pub(super) fn connect(to: Contact, ticket: Option<Ticket>) -> Result<Self, MeshError> {
        Ok(Self::Connecting {
            socket: sockets::dial(to.1)?,
            ticket,
            to,
            started: Instant::now(),
        })
    }

    /// Takes the first step on `path` to the node `to`.
    pub(super) fn begin(path: Path, to: NodeKey, links: &mut Links) -> Result<Self, MeshError> {
        let (peer, request, state) = match path {
            Path::Direct(address) if links.is_ambiguous(&to, &address) => {
                return Err(MeshError::OwnAddress);
            }
            Path::Direct(address) => return Self::connect((to, address), None),
            Path::Reverse => {
                let ticket = runtime::random();
                let request = LinkMessage::CallBack(ticket);
                (to, request, Self::AwaitingCallback(ticket))
            }
            Path::Relayed(relay) => {
                let ticket = runtime::random();
                let request = LinkMessage::Relay { ticket, to };
                (relay, request, Self::AwaitingRelay(ticket))
            }
        };
        let is_sent = links.send(&peer, &request);
        is_sent.then_some(state).ok_or(MeshError::NoLink)
    }
}

impl Outgoing {
    fn is_for_service(&self) -> bool {
        matches!(self.dial.purpose, Purpose::Service { .. })
    }

    /// The destination and the start of a service's TCP connection that is in progress.
    pub(super) fn connecting_to(&self) -> Option<(Contact, Instant)> {
        match self.state {
            State::Connecting { to, started, .. } if self.is_for_service() => Some((to, started)),
            _ => None,
        }
    }

    /// Starts a service's session again on another path, if it has no connection yet, or waits at
    /// a relay that the other node can no longer reach.
    pub(super) fn reroute(&mut self, links: &mut Links) {
        let is_connected = matches!(self.state, State::Connected(_) | State::Handshake(_));
        let to = &self.dial.key;
        let path = match (self.path, links.path(to)) {
            _ if !self.is_for_service() => return,
            (Path::Relayed(relay), Some(best)) if !links.can_relay(&relay, to) => best,
            _ if is_connected => return,
            (Path::Relayed(_), Some(Path::Relayed(_))) => return,
            (current, Some(best)) if current != best => best,
            (Path::Reverse | Path::Relayed(_), None) => {
                let Some(address) = self.address else {
                    self.state = State::Failed(MeshError::NoLink);
                    return;
                };
                Path::Direct(address)
            }
            _ => return,
        };
        self.path = path;
        self.state = State::begin(path, self.dial.key, links).unwrap_or_else(State::Failed);
    }

    /// Repeats an unanswered request to `member`, because it may have been sent on a dead link.
    pub(super) fn repeat_request(&mut self, member: NodeKey, links: &mut Links) {
        let is_waiting = match self.state {
            State::AwaitingCallback(_) => self.dial.key == member,
            State::AwaitingRelay(_) => self.path == Path::Relayed(member),
            _ => false,
        };
        if is_waiting {
            self.state =
                State::begin(self.path, self.dial.key, links).unwrap_or_else(State::Failed);
        }
    }

    /// Makes progress. Returns the other bus's response when it has arrived.
    pub(super) fn advance(
        &mut self,
        identity: &Identity,
        now: Instant,
    ) -> Result<Option<Result<(), BusError>>, MeshError> {
        self.state = match std::mem::replace(&mut self.state, State::Failed(MeshError::Closed)) {
            State::Failed(error) => return Err(error),
            State::Connecting { socket, ticket, .. } if sockets::is_connected(socket.as_fd())? => {
                if let Some(ticket) = ticket {
                    present_ticket(socket.as_fd(), ticket)?;
                }
                self.handshake(socket, identity)?
            }
            State::Connected(socket) => self.handshake(socket, identity)?,
            waiting => waiting,
        };
        let answer = match &mut self.state {
            State::Handshake(session) => session.receive()?,
            _ => None,
        };
        if answer.is_none() && self.until <= now {
            return Err(MeshError::Timeout);
        }
        Ok(answer)
    }

    fn handshake(&self, socket: OwnedFd, identity: &Identity) -> Result<State, MeshError> {
        let mut session = Session::new(socket, identity.dial(self.dial.key)?);
        session.send(&self.dial.open)?;
        Ok(State::Handshake(Box::new(session)))
    }

    pub(super) fn poll_fd(&self) -> Option<PollFd<'_>> {
        match &self.state {
            State::Connecting { socket, .. } | State::Connected(socket) => {
                Some(PollFd::new(socket, PollFlags::OUT))
            }
            State::Handshake(session) => Some(PollFd::from_borrowed_fd(
                session.as_fd(),
                session.poll_flags(),
            )),
            State::AwaitingCallback(_) | State::AwaitingRelay(_) | State::Failed(_) => None,
        }
    }
}
