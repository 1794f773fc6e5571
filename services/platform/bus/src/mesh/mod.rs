//! Sessions with the buses of other nodes, from the TCP connection to the hand-over.
//!
//! This is a state machine on non-blocking sockets: [`Mesh::advance`] makes progress on all
//! sessions and returns the results. It makes no authorization decisions; the broker does. Pending
//! sessions have total, per-address, size and time limits, so slow or unauthenticated peers cannot
//! block members.

mod address_change;
mod callbacks;
mod candidates;
mod crossings;
mod identity;
mod incoming;
mod indirect;
mod kernel;
mod link;
mod links;
mod outgoing;
mod peer;
mod session;
#[cfg(test)]
mod tests;
mod topology;

pub(crate) use address_change::TestedLinks;
pub(crate) use crossings::Crossing;
pub(crate) use identity::Identity;
pub(crate) use incoming::{Authorization, AuthorizedSession};
pub(crate) use kernel::TlsBackend;
pub use kernel::test_kernel_tls;
pub(crate) use outgoing::{Dial, Purpose};

use callbacks::Callbacks;
use crossings::Crossings;
use incoming::{AcceptedConnection, IncomingSessions};
use link::Attempt;
use links::Links;
use outgoing::{Outgoing, State};
use protocol::bus::{BusError, REASON_BYTES_MAX};
use protocol::cluster::{NodeKey, Roster, address_of};
use protocol::mesh::OpenRemote;
use protocol::paths::{ADDRESSES_MAX, Contact, Path};
use protocol::text::{count, os_error};
use protocol::tls::SessionKeys;
use rustix::event::PollFd;
use rustix::io::Errno;
use session::Session;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// The maximum number of attempts in progress to open a link to one member.
const LINK_DIALS_MAX: usize = ADDRESSES_MAX + 2;
/// The timeout for opening a link.
const LINK_DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of nodes and addresses tracked for log deduplication.
const PROBLEMS_MAX: usize = 256;
/// The maximum number of log lines about non-members per interval. It keeps peers with random keys
/// or addresses from filling the log.
const UNKNOWN_LINES_MAX: u32 = 20;
const UNKNOWN_LINES_INTERVAL: Duration = Duration::from_secs(60);

/// Why a session between two buses failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MeshError {
    /// The seed is not a valid key.
    #[error("invalid key")]
    InvalidKey,
    /// The connection failed.
    #[error("{0}")]
    Socket(#[from] Errno),
    /// The peer hung up.
    #[error("connection closed by the peer")]
    Closed,
    /// The handshake failed: wrong version, key or bytes.
    #[error("{}", describe_tls(.0))]
    Tls(#[from] rustls::Error),
    /// An invalid message, more than one message, or too many bytes.
    #[error("invalid message")]
    InvalidMessage,
    /// The session timed out, after at most [`protocol::bus::REMOTE_TIMEOUT_MS`].
    #[error("timed out")]
    Timeout,
    /// The link that a reverse or relayed connection needs has failed, or the relay has refused.
    #[error("the path is no longer available")]
    NoLink,
    /// The other node has the same private address as this one, on a different LAN.
    #[error("this node has the same address, and no other path is known")]
    OwnAddress,
    /// There is no room for another incoming session.
    #[error("too many concurrent handshakes")]
    Busy,
}

fn describe_tls(error: &rustls::Error) -> String {
    use rustls::{CertificateError::ApplicationVerificationFailure, Error::InvalidCertificate};
    match error {
        InvalidCertificate(ApplicationVerificationFailure) => {
            "another node has this address: its key is not the expected one".into()
        }
        error => format!("TLS: {error}"),
    }
}

/// A connection to another node that is ready for the hand-over.
pub(crate) struct Opened {
    pub(crate) socket: OwnedFd,
    pub(crate) keys: SessionKeys,
    pub(crate) path: Path,
}

/// A result of [`Mesh::advance`].
pub(crate) enum Event {
    /// An outgoing session has ended.
    Dialled(Dial, Box<Result<Opened, BusError>>),
    /// An incoming session must be delivered to its service.
    Authorized(Box<AuthorizedSession>),
    /// Two other members wait for this node to forward their connection.
    Crossing(Crossing),
    /// A datagram for membership.
    Gossip(Vec<u8>),
    /// The links with a member were tested after a change of address.
    LinksTested(TestedLinks),
    /// The paths to members may have changed.
    PathsChanged,
}

/// All sessions in progress between this bus and others.
pub(crate) struct Mesh {
    identity: Identity,
    roster: Option<Roster>,
    incoming: IncomingSessions,
    calls: Vec<Outgoing>,
    callbacks: Callbacks,
    pub(crate) links: Links,
    crossings: Crossings,
    last_problems: BTreeMap<String, String>,
    /// The start of the current interval, and the number of lines about non-members in it,
    /// including suppressed ones.
    unknown_lines: (Instant, u32),
}

impl Mesh {
    /// `bound` is the address of the mesh listener.
    pub(crate) fn new(identity: Identity, bound: SocketAddr) -> Self {
        Self {
            links: Links::new(identity.key(), bound),
            crossings: Crossings::default(),
            identity,
            roster: None,
            incoming: IncomingSessions::default(),
            calls: Vec::new(),
            callbacks: Callbacks::default(),
            last_problems: BTreeMap::new(),
            unknown_lines: (Instant::now(), 0),
        }
    }

    /// The current roster.
    pub(crate) fn roster(&self) -> Option<&Roster> {
        self.roster.as_ref()
    }

    /// Whether the roster gives this node the name `node`.
    pub(crate) fn is_own_name(&self, node: &str) -> bool {
        let entry = self.roster().and_then(|roster| roster.named(node));
        entry.is_some_and(|entry| entry.key == self.identity.key())
    }

    /// The version of the roster; 0 if there is none.
    pub(crate) fn version(&self) -> u64 {
        self.roster.as_ref().map_or(0, |roster| roster.version)
    }

    /// Applies a newer roster. Accepted sessions that are not handed over yet are dropped, so their
    /// nodes must retry. Sessions to former members end.
    pub(crate) fn update_roster(&mut self, roster: Roster) {
        self.incoming.drop_authorized();
        self.links.update_roster(&roster);
        self.roster = Some(roster);
    }

    /// Starts a session with a node, which must authenticate with its key, and gives up at `until`.
    /// `address` is used if no path is known. Unless it fails at once, [`Mesh::advance`] returns
    /// the result.
    pub(crate) fn dial(
        &mut self,
        dial: Dial,
        address: Option<SocketAddr>,
        until: Instant,
    ) -> Result<(), BusError> {
        let best = self.links.path(&dial.key);
        let best = best.filter(|_| dial.purpose != Purpose::Link);
        let path = best.or(address.map(Path::Direct));
        let path =
            path.ok_or_else(|| BusError::Unreachable(format!("{} has no address", dial.node)))?;
        if dial.purpose != Purpose::Link {
            // A service that reconnects is the first sign that this node's address has changed.
            self.links.ping_public(&dial.key);
        }
        let state = State::begin(path, dial.key, &mut self.links)
            .map_err(|error| self.report_failure(&dial, path, &error))?;
        self.calls.push(Outgoing {
            dial,
            path,
            address,
            state,
            until,
        });
        Ok(())
    }

    /// Logs a failed session, and returns the error for its client.
    fn report_failure(&mut self, dial: &Dial, path: Path, error: &MeshError) -> BusError {
        let (node, error) = (&dial.node, os_error(error));
        let mut why = match (path, &self.roster) {
            (Path::Direct(address), _) => format!("{node} at {address}: {error}"),
            (Path::Relayed(relay), Some(roster)) => {
                format!("{node} through {}: {error}", roster.name_of(&relay))
            }
            _ => format!("{node} did not connect back: {error}"),
        };
        // Most addresses of a member behind a router never work, so a failed link is not worth
        // logging.
        if dial.purpose != Purpose::Link {
            self.log_problem(&format!("node {node}"), &why);
        }
        why.truncate(why.floor_char_boundary(REASON_BYTES_MAX));
        BusError::Unreachable(why)
    }

    /// Logs `why`, unless it repeats the last message logged for `subject`.
    pub(crate) fn log_problem(&mut self, subject: &str, why: &str) {
        if self.last_problems.get(subject).map(String::as_str) == Some(why) {
            return;
        }
        if self.last_problems.len() >= PROBLEMS_MAX {
            self.last_problems.clear();
        }
        self.last_problems.insert(subject.into(), why.into());
        runtime::warn!("{why}");
    }

    /// Like [`Mesh::log_problem`], but rate-limited, for peers that are not known to be members.
    pub(crate) fn log_unknown_peer(&mut self, subject: &str, why: &str) {
        let (since, lines) = &mut self.unknown_lines;
        if since.elapsed() >= UNKNOWN_LINES_INTERVAL {
            let suppressed = lines.saturating_sub(UNKNOWN_LINES_MAX);
            (*since, *lines) = (Instant::now(), 0);
            if suppressed > 0 {
                runtime::warn!(
                    "suppressed {} about non-members",
                    count(suppressed, "warning")
                );
            }
        }
        *lines = lines.saturating_add(1);
        if *lines <= UNKNOWN_LINES_MAX {
            self.log_problem(subject, why);
        }
    }

    /// Logs that `subject` works again, if a problem was logged before.
    fn log_recovery(&mut self, subject: &str) {
        if self.last_problems.remove(subject).is_some() {
            runtime::info!("{subject} is reachable again");
        }
    }

    /// The number of sessions in progress for `client`.
    pub(crate) fn pending_for(&self, client: &str) -> usize {
        let dials = self.dials();
        dials
            .filter(|dial| dial.purpose.is_for_client(client))
            .count()
    }

    /// The number of sessions in progress to a placed service, on all nodes.
    pub(crate) fn attempts_to(&self, service: &str) -> usize {
        let placed = self
            .dials()
            .filter(|dial| dial.purpose.is_for_placed_service());
        placed.filter(|dial| dial.open.service == service).count()
    }

    fn dials(&self) -> impl Iterator<Item = &Dial> {
        self.calls.iter().map(|call| &call.dial)
    }

    /// Cancels and returns the sessions to placed services on nodes where they no longer run.
    pub(crate) fn cancel_moved(&mut self, runs: impl Fn(&str, &str) -> bool) -> Vec<Dial> {
        let cancelled = self.calls.extract_if(.., |Outgoing { dial, .. }| {
            dial.purpose.is_for_placed_service() && !runs(&dial.open.service, &dial.node)
        });
        cancelled.map(|call| call.dial).collect()
    }

    /// Whether a session to join the cluster is in progress.
    pub(crate) fn is_joining(&self) -> bool {
        self.dials().any(|dial| dial.purpose == Purpose::Join)
    }

    /// Cancels the sessions for `client`.
    pub(crate) fn forget(&mut self, client: &str) {
        self.calls
            .retain(|call| !call.dial.purpose.is_for_client(client));
    }

    /// Makes progress on the links and on all sessions, and accepts new connections at `listener`.
    /// `authorize` grants or denies the requests of other nodes.
    pub(crate) fn advance(
        &mut self,
        listener: BorrowedFd<'_>,
        authorize: impl FnMut(&NodeKey, Option<&Roster>, &OpenRemote) -> Authorization,
    ) -> Vec<Event> {
        let (mut events, now) = (Vec::new(), Instant::now());
        for (sender, message) in self.links.receive(now) {
            events.extend(self.handle_link_message(sender, message, now));
        }
        self.crossings.remove_expired(now);
        for arrival in self.advance_incoming(listener, authorize, now) {
            match arrival {
                AcceptedConnection::Service(session) => events.push(Event::Authorized(session)),
                AcceptedConnection::Link(key, ip, session) => {
                    self.links.add_incoming((key, (ip, 0).into()), *session);
                }
                AcceptedConnection::Ticket(ticket, socket) => {
                    events.extend(self.redeem_ticket(ticket, socket))
                }
            }
        }
        for call in std::mem::take(&mut self.calls) {
            events.extend(self.advance_outgoing(call, now));
        }
        for tested in self.links.finish_tests(now) {
            for call in &mut self.calls {
                call.repeat_request(tested.member, &mut self.links);
            }
            events.push(Event::LinksTested(tested));
        }
        self.advance_callbacks(now);
        if self.links.refresh(self.roster.as_ref(), now) {
            for call in &mut self.calls {
                call.reroute(&mut self.links);
            }
            events.push(Event::PathsChanged);
        }
        for contact in self.links.take_due_attempts(now) {
            self.dial_link(contact, now);
        }
        events
    }

    fn advance_incoming(
        &mut self,
        listener: BorrowedFd<'_>,
        authorize: impl FnMut(&NodeKey, Option<&Roster>, &OpenRemote) -> Authorization,
        now: Instant,
    ) -> Vec<AcceptedConnection> {
        let mut incoming = std::mem::take(&mut self.incoming);
        let is_known = |ip: &IpAddr| self.member_addresses().any(|one| one == *ip);
        let refused = incoming.accept(listener, &self.identity, is_known, now);
        let (arrivals, failed) = incoming.advance(self.roster.as_ref(), authorize, now);
        self.incoming = incoming;
        for (address, why) in refused.into_iter().chain(failed) {
            self.log_unknown_peer(&format!("address {address}"), &why);
        }
        arrivals
    }

    /// Makes progress on one session, and keeps it unless it has ended.
    fn advance_outgoing(&mut self, mut call: Outgoing, now: Instant) -> Option<Event> {
        let member = self.roster().and_then(|all| all.member(&call.dial.key));
        let connecting = call.connecting_to();
        let answer = match member.is_some() || call.dial.purpose == Purpose::Join {
            true => call.advance(&self.identity, now),
            false => Ok(Some(Err(BusError::NoSuchNode))),
        };
        if let Some((contact, started)) = connecting {
            let attempt = match call.state {
                State::Connecting { .. } => Attempt::Pending { started },
                State::Failed(_) => Attempt::Failed { started },
                _ => Attempt::Connected,
            };
            self.links.observe_attempt(contact, attempt, now);
        }
        let Some(answer) = answer.transpose() else {
            self.calls.push(call);
            return None;
        };
        let Outgoing {
            dial, path, state, ..
        } = call;
        let session = match (answer, state) {
            (Err(error), _) => Err(self.report_failure(&dial, path, &error)),
            (Ok(Ok(())), State::Handshake(session)) => Ok(*session),
            (Ok(answer), _) => answer.and(Err(BusError::Unavailable)),
        };
        match (&dial.purpose, path, session) {
            (Purpose::Link, Path::Direct(address), Ok(session)) => {
                self.links.add_outgoing((dial.key, address), session);
                None
            }
            (Purpose::Link, ..) => None,
            (_, _, session) => {
                let opened = session.and_then(|session| self.finish(&dial, path, session));
                Some(Event::Dialled(dial, Box::new(opened)))
            }
        }
    }

    fn finish(&mut self, dial: &Dial, path: Path, session: Session) -> Result<Opened, BusError> {
        let handed_over = session.into_keys();
        let (socket, keys) =
            handed_over.map_err(|error| self.report_failure(dial, path, &error))?;
        match (&dial.purpose, path) {
            (Purpose::Join, Path::Direct(address)) => self.links.set_inviter((dial.key, address)),
            _ => self.log_recovery(&format!("node {}", dial.node)),
        }
        Ok(Opened { socket, keys, path })
    }

    /// Tries to open a link at this address, unless an attempt is already in progress.
    fn dial_link(&mut self, (key, address): Contact, now: Instant) {
        let calls = self.calls.iter();
        let mut pending =
            calls.filter(|call| call.dial.purpose == Purpose::Link && call.dial.key == key);
        if pending.clone().count() >= LINK_DIALS_MAX
            || pending.any(|call| call.path == Path::Direct(address))
        {
            return;
        }
        let dial = Dial {
            purpose: Purpose::Link,
            node: String::new(),
            key,
            open: OpenRemote::link(),
        };
        // The attempt is retried later.
        let _ = self.dial(dial, Some(address), now + LINK_DIAL_TIMEOUT);
    }

    /// Cancels the sessions to join the cluster.
    pub(crate) fn stop_joining(&mut self) {
        self.calls.retain(|call| call.dial.purpose != Purpose::Join);
    }

    /// The IP addresses of the members: from the roster and from the links.
    pub(crate) fn member_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let members = self.roster.iter().flat_map(Roster::members);
        let listed = members.filter_map(|node| Some(address_of(&node.mesh)?.ip()));
        listed.chain(self.links.connected_addresses())
    }

    /// The descriptors to poll. Includes the listener as long as there is room for more sessions.
    pub(crate) fn poll_set<'a>(
        &'a self,
        listener: BorrowedFd<'a>,
    ) -> impl Iterator<Item = PollFd<'a>> {
        let calls = self.calls.iter().filter_map(Outgoing::poll_fd);
        let sessions = self.incoming.poll_set(listener).chain(calls);
        sessions
            .chain(self.callbacks.poll_set())
            .chain(self.links.poll_set())
    }

    /// The next deadline of a session or of a link test. For the other timers, the bus's tick
    /// wakes it often enough.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let calls = self.calls.iter().map(|call| call.until);
        let sessions = calls.chain(self.incoming.deadline());
        sessions.chain(self.links.test_deadline()).min()
    }
}
