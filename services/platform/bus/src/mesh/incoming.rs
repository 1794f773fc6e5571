//! Incoming sessions, from accept(2) to the response. Their limits ensure that non-members cannot
//! block members.

use super::session::{FirstRecord, Session};
use super::{Identity, MeshError};
use crate::connections::have_events;
use crate::sockets;
use protocol::addresses::subscriber;
use protocol::bus::{BusError, Origin, REMOTE_TIMEOUT_MS};
use protocol::cluster::{NodeKey, Roster};
use protocol::mesh::{OpenRemote, Ticket};
use protocol::tls::SessionKeys;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// The maximum number of incoming sessions in progress.
const INCOMING_MAX: usize = 64;
/// The maximum number of incoming sessions from one address.
const PER_ADDRESS_MAX: usize = 24;
/// The maximum number of incoming sessions from all non-member addresses together.
const UNKNOWN_MAX: usize = 16;
/// The maximum number of incoming sessions from one non-member address.
const PER_UNKNOWN_ADDRESS_MAX: usize = 4;
/// The maximum number of connections accepted per loop iteration.
const ACCEPTS_PER_ITERATION_MAX: usize = 16;
/// How long a session waits for a restarting service. It is shorter than [`REMOTE_TIMEOUT_MS`], so
/// that the peer gets the reason.
const SERVICE_TIMEOUT: Duration = Duration::from_millis(REMOTE_TIMEOUT_MS * 6 / 10);

/// The decision about a request.
pub(crate) enum Authorization {
    /// The request is authorized, with the verified origin of the client.
    Granted(Origin),
    Denied(BusError),
    /// The service is not available at the moment.
    Pending,
}

/// An authorized session, which must be delivered to its service.
pub(crate) struct AuthorizedSession {
    pub(crate) key: NodeKey,
    pub(crate) origin: Origin,
    pub(crate) open: OpenRemote,
    pub(crate) socket: OwnedFd,
    pub(crate) keys: SessionKeys,
}

/// A connection that has completed the incoming phase.
pub(super) enum AcceptedConnection {
    Service(Box<AuthorizedSession>),
    /// A link from this member, with its source address.
    Link(NodeKey, IpAddr, Box<Session>),
    Ticket(Ticket, OwnedFd),
}

struct IncomingSession {
    session: Session,
    address: IpAddr,
    /// Whether the peer's address belonged to no member when the connection was accepted.
    is_unknown: bool,
    stage: Stage,
    until: Instant,
}

enum Stage {
    /// Waiting for a ticket, or for the start of a handshake.
    Accepted,
    /// The peer has presented this ticket.
    Presented(Ticket),
    /// Waiting for the handshake and the request.
    Handshake,
    /// Waiting for authorization.
    Requested {
        key: NodeKey,
        open: OpenRemote,
        service_until: Instant,
    },
    /// Sending the response. `None` if the request was denied: then the session ends.
    Answered(Option<(NodeKey, Origin, OpenRemote)>),
}

/// Problems to log, with the address of the peer.
type Problems = Vec<(IpAddr, String)>;

#[derive(Default)]
pub(crate) struct IncomingSessions {
    all: Vec<IncomingSession>,
}

impl IncomingSessions {
    /// Accepts connections at the listener as long as there is room.
    pub(super) fn accept(
        &mut self,
        listener: BorrowedFd<'_>,
        identity: &Identity,
        is_known: impl Fn(&IpAddr) -> bool,
        now: Instant,
    ) -> Problems {
        let mut problems = Vec::new();
        // accept(2) allocates a socket even if it finds no connection.
        if have_events(std::iter::once(listener), PollFlags::IN) == [false] {
            return problems;
        }
        for _ in 0..ACCEPTS_PER_ITERATION_MAX {
            if self.all.len() >= INCOMING_MAX {
                break;
            }
            let (socket, address) = match sockets::accept(listener) {
                Ok(accepted) => accepted,
                // The peer has aborted this connection. There may be others.
                Err(Errno::CONNABORTED | Errno::INTR) => continue,
                Err(_) => break,
            };
            let peer = (address, !is_known(&address));
            if let Err(error) = self.add(socket, peer, Stage::Accepted, identity, now) {
                problems.push((address, format!("{address}: {error}")));
            }
        }
        problems
    }

    /// Adds a connection that this node has opened at a member's request. The member is the TLS
    /// client, as on an accepted one.
    pub(super) fn add_callback(
        &mut self,
        socket: OwnedFd,
        address: IpAddr,
        identity: &Identity,
        now: Instant,
    ) -> Result<(), MeshError> {
        self.add(socket, (address, false), Stage::Handshake, identity, now)
    }

    fn add(
        &mut self,
        socket: OwnedFd,
        (address, is_unknown): (IpAddr, bool),
        stage: Stage,
        identity: &Identity,
        now: Instant,
    ) -> Result<(), MeshError> {
        if self.all.len() >= INCOMING_MAX || !self.make_room(address, is_unknown) {
            return Err(MeshError::Busy);
        }
        self.all.push(IncomingSession {
            session: Session::new(socket, identity.accept()?),
            address,
            is_unknown,
            stage,
            until: now + Duration::from_millis(REMOTE_TIMEOUT_MS),
        });
        Ok(())
    }

    /// Whether there is room for a session from `address`. At the limit for unknown addresses, a
    /// new session evicts the oldest one, because the new peer may be a member whose address has
    /// changed.
    fn make_room(&mut self, address: IpAddr, is_unknown: bool) -> bool {
        let all = self.all.iter();
        let same = all.filter(|entry| subscriber(entry.address) == subscriber(address));
        if !is_unknown {
            return same.filter(|entry| entry.address == address).count() < PER_ADDRESS_MAX;
        }
        if same.filter(|entry| entry.is_unknown).count() >= PER_UNKNOWN_ADDRESS_MAX {
            return false;
        }
        if self.all.iter().filter(|entry| entry.is_unknown).count() >= UNKNOWN_MAX
            && let Some(oldest) = self.all.iter().position(|entry| entry.is_unknown)
        {
            self.all.remove(oldest);
        }
        true
    }

    /// Drops the sessions that were authorized with the old roster and not handed over yet. Their
    /// nodes must retry.
    pub(super) fn drop_authorized(&mut self) {
        let is_authorized =
            |entry: &IncomingSession| matches!(entry.stage, Stage::Answered(Some(_)));
        self.all.retain(|entry| !is_authorized(entry));
    }

    /// Makes progress on all sessions. `authorize` grants or denies the requests that have arrived.
    pub(super) fn advance(
        &mut self,
        roster: Option<&Roster>,
        mut authorize: impl FnMut(&NodeKey, Option<&Roster>, &OpenRemote) -> Authorization,
        now: Instant,
    ) -> (Vec<AcceptedConnection>, Problems) {
        let (mut arrivals, mut problems) = (Vec::new(), Vec::new());
        for mut entry in std::mem::take(&mut self.all) {
            let authorize_request = |key: &NodeKey, open: &OpenRemote| match is_link(open) {
                true => authorize_link(key, roster),
                false => authorize(key, roster, open),
            };
            match entry.advance(authorize_request, now) {
                Ok(false) => self.all.push(entry),
                Ok(true) => arrivals.extend(entry.into_accepted()),
                Err(error) => {
                    let address = entry.address;
                    problems.push((address, format!("connection from {address}: {error}")));
                }
            }
        }
        (arrivals, problems)
    }

    pub(super) fn poll_set<'a>(
        &'a self,
        listener: BorrowedFd<'a>,
    ) -> impl Iterator<Item = PollFd<'a>> {
        let room = self.all.len() < INCOMING_MAX;
        let listener = room.then(|| PollFd::from_borrowed_fd(listener, PollFlags::IN));
        let incoming = self.all.iter().filter_map(|entry| {
            let poll_flags = match entry.stage {
                Stage::Accepted | Stage::Handshake => entry.session.poll_flags(),
                // The peer must not send anything before the response.
                Stage::Requested { .. } | Stage::Presented(_) => return None,
                Stage::Answered(_) => PollFlags::OUT,
            };
            Some(PollFd::from_borrowed_fd(entry.session.as_fd(), poll_flags))
        });
        listener.into_iter().chain(incoming)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let each = |entry: &IncomingSession| match &entry.stage {
            Stage::Requested { service_until, .. } => *service_until,
            _ => entry.until,
        };
        self.all.iter().map(each).min()
    }
}

fn is_link(open: &OpenRemote) -> bool {
    *open == OpenRemote::link()
}

/// Every member may open a link.
fn authorize_link(key: &NodeKey, roster: Option<&Roster>) -> Authorization {
    match roster.and_then(|roster| roster.member(key)) {
        Some(node) => Authorization::Granted(Origin::Member {
            name: node.name.clone(),
            key: *key,
        }),
        None => Authorization::Denied(BusError::UnknownToPeer),
    }
}

impl IncomingSession {
    /// Makes progress. Returns true when the session is complete.
    fn advance(
        &mut self,
        mut authorize: impl FnMut(&NodeKey, &OpenRemote) -> Authorization,
        now: Instant,
    ) -> Result<bool, MeshError> {
        if let Stage::Accepted = self.stage {
            match self.session.receive_first_record()? {
                Some(FirstRecord::Ticket(ticket)) => {
                    self.stage = Stage::Presented(ticket);
                    return Ok(true);
                }
                Some(FirstRecord::Handshake) => self.stage = Stage::Handshake,
                None => {}
            }
        }
        if let Stage::Handshake = self.stage
            && let Some(open) = self.session.receive::<OpenRemote>()?
        {
            let key = self.session.peer().ok_or(MeshError::InvalidKey)?;
            self.stage = Stage::Requested {
                key,
                open,
                service_until: now + SERVICE_TIMEOUT,
            };
        }
        if let Stage::Requested {
            key,
            open,
            service_until,
        } = &self.stage
        {
            let answer = match authorize(key, open) {
                Authorization::Pending if *service_until > now => return self.check_deadline(now),
                Authorization::Pending => Err(BusError::Unavailable),
                Authorization::Denied(error) => Err(error),
                Authorization::Granted(origin) => Ok((*key, origin, open.clone())),
            };
            self.session
                .send(&answer.as_ref().map(|_| ()).map_err(Clone::clone))?;
            if answer.is_err() {
                self.session.send_close_notify();
            }
            self.stage = Stage::Answered(answer.ok());
        }
        if let Stage::Answered(_) = self.stage
            && self.session.flush()?
        {
            return Ok(true);
        }
        self.check_deadline(now)
    }

    fn check_deadline(&self, now: Instant) -> Result<bool, MeshError> {
        if self.until <= now {
            Err(MeshError::Timeout)
        } else {
            Ok(false)
        }
    }

    fn into_accepted(self) -> Option<AcceptedConnection> {
        let (key, origin, open) = match self.stage {
            Stage::Presented(ticket) => {
                return Some(AcceptedConnection::Ticket(
                    ticket,
                    self.session.into_socket(),
                ));
            }
            Stage::Answered(granted) => granted?,
            _ => return None,
        };
        if is_link(&open) {
            return Some(AcceptedConnection::Link(
                key,
                self.address,
                Box::new(self.session),
            ));
        }
        // Rejects a peer that sent extra data after its request.
        let (socket, keys) = self.session.into_keys().ok()?;
        Some(AcceptedConnection::Service(Box::new(AuthorizedSession {
            key,
            origin,
            open,
            socket,
            keys,
        })))
    }
}
