//! Sessions with the buses of other nodes, from the TCP connection to the hand-over.
//!
//! This is a state machine on non-blocking sockets: [`Mesh::advance`] makes progress on all
//! sessions and returns the results. It makes no authorization decisions; the broker does. Sessions
//! in progress are limited in number, per address, in bytes and in time. So peers without a valid
//! key, or slow ones, cannot block members.

mod identity;
mod incoming;
mod kernel;
mod session;
#[cfg(test)]
mod tests;

pub(crate) use identity::Identity;
pub(crate) use incoming::{Authorization, AuthorizedSession};
pub(crate) use kernel::Records;

use crate::sockets;
use incoming::IncomingSessions;
use protocol::bus::{BusError, REASON_BYTES_MAX};
use protocol::cluster::{NodeKey, Roster};
use protocol::mesh::OpenRemote;
use protocol::tls::SessionKeys;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use session::Session;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// The maximum number of nodes and addresses whose last problem is remembered, so that it is not
/// logged twice.
const PROBLEMS_MAX: usize = 256;
/// The maximum number of log lines about non-members per interval. It keeps peers with random keys
/// or addresses from filling the log.
const UNKNOWN_LINES_MAX: u32 = 20;
const UNKNOWN_LINES_INTERVAL: Duration = Duration::from_secs(60);

/// Why a session between two buses failed.
#[derive(Debug)]
pub(crate) enum MeshError {
    /// The seed is not a valid key.
    NoKey,
    /// The connection failed.
    Socket(Errno),
    /// The peer hung up.
    Ended,
    /// The handshake failed: wrong version, key or bytes.
    Tls(rustls::Error),
    /// An invalid message, more than one message, or too many bytes.
    InvalidMessage,
    /// The session timed out: [`protocol::bus::REACH_WITHIN_MS`] or less.
    Late,
    /// The address in the roster is invalid.
    Address(String),
}

impl fmt::Display for MeshError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use rustls::{CertificateError::ApplicationVerificationFailure, Error::InvalidCertificate};
        match self {
            Self::NoKey => write!(f, "not a key"),
            Self::Socket(errno) => write!(f, "{errno}"),
            Self::Ended => write!(f, "it closed the connection"),
            Self::Tls(InvalidCertificate(ApplicationVerificationFailure)) => {
                write!(
                    f,
                    "another node answers there: its key is not the expected one"
                )
            }
            Self::Tls(error) => write!(f, "TLS: {error}"),
            Self::InvalidMessage => write!(f, "invalid message"),
            Self::Late => write!(f, "no answer in time"),
            Self::Address(address) => write!(f, "{address:?} is not ip:port"),
        }
    }
}

impl From<rustls::Error> for MeshError {
    fn from(error: rustls::Error) -> Self {
        Self::Tls(error)
    }
}

/// The purpose of an outgoing session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// For the call `id` of a local service. `until` is set if the call is for a placed service,
    /// and limits the time for attempts on all its nodes.
    Service {
        client: String,
        id: u32,
        until: Option<Instant>,
    },
    /// For this node itself, to join the cluster.
    Join,
}

impl Purpose {
    /// Whether the call may be retried on another node.
    pub(crate) fn is_for_placed_service(&self) -> bool {
        matches!(self, Self::Service { until: Some(_), .. })
    }
}

/// The result of an outgoing session.
pub(crate) struct Dialled {
    pub(crate) purpose: Purpose,
    /// The other node: its name, or a description.
    pub(crate) node: String,
    pub(crate) key: NodeKey,
    pub(crate) open: OpenRemote,
    pub(crate) result: Result<(OwnedFd, SessionKeys), BusError>,
}

/// A session that this bus has started.
struct Call {
    purpose: Purpose,
    node: String,
    address: SocketAddr,
    key: NodeKey,
    open: OpenRemote,
    state: State,
    until: Instant,
}

enum State {
    /// The TCP connection is in progress.
    Connecting(OwnedFd),
    /// The request is sent when the handshake is complete. Then the answer is awaited.
    Speaking(Box<Session>),
}

/// All sessions in progress between this bus and others.
pub(crate) struct Mesh {
    identity: Identity,
    roster: Option<Roster>,
    incoming: IncomingSessions,
    calls: Vec<Call>,
    last_problems: BTreeMap<String, String>,
    /// The start of the current interval, and the number of lines about non-members in it,
    /// including suppressed ones.
    unknown_lines: (Instant, u32),
}

impl Mesh {
    pub(crate) fn new(identity: Identity) -> Self {
        Self {
            identity,
            roster: None,
            incoming: IncomingSessions::default(),
            calls: Vec::new(),
            last_problems: BTreeMap::new(),
            unknown_lines: (Instant::now(), 0),
        }
    }

    /// The roster that this bus has.
    pub(crate) fn roster(&self) -> Option<&Roster> {
        self.roster.as_ref()
    }

    /// The version of the roster; 0 if there is none.
    pub(crate) fn version(&self) -> u64 {
        self.roster.as_ref().map_or(0, |roster| roster.version)
    }

    /// Applies a newer roster. Accepted sessions that are not handed over yet are dropped, so their
    /// nodes must request again. Sessions to former members end.
    pub(crate) fn update_roster(&mut self, roster: Roster) {
        self.incoming.drop_authorized();
        self.roster = Some(roster);
    }

    /// Starts a session with the node at `address`, which must prove this key, and gives up at
    /// `until`. [`Mesh::advance`] returns the result. This returns it only if the attempt has
    /// failed at once.
    pub(crate) fn dial(
        &mut self,
        purpose: Purpose,
        node: String,
        address: &str,
        key: NodeKey,
        open: OpenRemote,
        until: Instant,
    ) -> Option<Dialled> {
        let begun = match address.parse() {
            Ok(at) => sockets::dial(at)
                .map(|socket| (at, socket))
                .map_err(MeshError::Socket),
            Err(_) => Err(MeshError::Address(address.into())),
        };
        match begun {
            Ok((address, socket)) => {
                self.calls.push(Call {
                    purpose,
                    node,
                    address,
                    key,
                    open,
                    state: State::Connecting(socket),
                    until,
                });
                None
            }
            Err(error) => Some(self.unreachable(purpose, node, address, key, open, &error)),
        }
    }

    fn unreachable(
        &mut self,
        purpose: Purpose,
        node: String,
        address: &str,
        key: NodeKey,
        open: OpenRemote,
        error: &MeshError,
    ) -> Dialled {
        let mut why = format!("{node} at {address}: {error}");
        self.log_problem(&format!("node {node}"), &why);
        while why.len() > REASON_BYTES_MAX {
            why.pop();
        }
        Dialled {
            purpose,
            node,
            key,
            open,
            result: Err(BusError::Unreachable(why)),
        }
    }

    /// Logs the problem `why` of `whom`, unless it is the last one that was logged for it.
    pub(crate) fn log_problem(&mut self, subject: &str, why: &str) {
        if self
            .last_problems
            .get(subject)
            .is_some_and(|last| last == why)
        {
            return;
        }
        if self.last_problems.len() >= PROBLEMS_MAX {
            self.last_problems.clear();
        }
        self.last_problems.insert(subject.into(), why.into());
        runtime::warn!("{why}");
    }

    /// As [`Mesh::log_problem`], with a rate limit, for peers that are not known to be members.
    pub(crate) fn log_unknown_peer(&mut self, subject: &str, why: &str) {
        let (since, lines) = &mut self.unknown_lines;
        if since.elapsed() >= UNKNOWN_LINES_INTERVAL {
            let left_out = lines.saturating_sub(UNKNOWN_LINES_MAX);
            (*since, *lines) = (Instant::now(), 0);
            if left_out > 0 {
                runtime::warn!("{left_out} more problems with non-members were not logged");
            }
        }
        *lines = lines.saturating_add(1);
        if *lines <= UNKNOWN_LINES_MAX {
            self.log_problem(subject, why);
        }
    }

    /// Logs that `whom` works again, if a problem was logged before.
    fn log_recovery(&mut self, subject: &str) {
        if self.last_problems.remove(subject).is_some() {
            runtime::info!("{subject} responds again");
        }
    }

    /// The number of sessions in progress for `client`.
    pub(crate) fn under_way_for(&self, client: &str) -> usize {
        let of_it = |call: &&Call| matches!(&call.purpose, Purpose::Service { client: one, .. } if one == client);
        self.calls.iter().filter(of_it).count()
    }

    /// The number of sessions in progress to a placed service, on all nodes.
    pub(crate) fn under_way_to(&self, service: &str) -> usize {
        let to_it =
            |call: &&Call| call.purpose.is_for_placed_service() && call.open.service == service;
        self.calls.iter().filter(to_it).count()
    }

    /// Cancels the sessions to placed services on nodes where they no longer run. Returns their
    /// purposes and requests.
    pub(crate) fn cancel_moved(
        &mut self,
        runs: impl Fn(&str, &str) -> bool,
    ) -> Vec<(Purpose, OpenRemote)> {
        let in_vain = |call: &mut Call| {
            call.purpose.is_for_placed_service() && !runs(&call.open.service, &call.node)
        };
        let taken = self.calls.extract_if(.., in_vain);
        taken.map(|call| (call.purpose, call.open)).collect()
    }

    /// Whether a session to join the cluster is in progress.
    pub(crate) fn is_joining(&self) -> bool {
        self.calls.iter().any(|call| call.purpose == Purpose::Join)
    }

    /// Cancels the sessions for `client`.
    pub(crate) fn forget(&mut self, client: &str) {
        self.calls.retain(
            |call| !matches!(&call.purpose, Purpose::Service { client: one, .. } if one == client),
        );
    }

    /// Accepts new connections at `listener`, and makes progress on the outgoing sessions.
    pub(crate) fn advance(&mut self, listener: BorrowedFd<'_>) -> Vec<Dialled> {
        let now = Instant::now();
        let known = |address: &IpAddr| {
            let roster = self.roster.as_ref();
            let mut members = roster.into_iter().flat_map(Roster::members);
            members.any(|node| {
                node.mesh
                    .parse()
                    .is_ok_and(|at: SocketAddr| at.ip() == *address)
            })
        };
        let problems = self.incoming.accept(listener, &self.identity, known, now);
        for (address, why) in problems {
            self.log_unknown_peer(&format!("address {address}"), &why);
        }
        let mut over = Vec::new();
        for mut call in std::mem::take(&mut self.calls) {
            let member = self.roster.as_ref().and_then(|all| all.member(&call.key));
            if call.purpose != Purpose::Join && member.is_none() {
                over.push(call.over(Err(BusError::NoSuchNode)));
                continue;
            }
            match call.advance(&self.identity, now) {
                Ok(None) => self.calls.push(call),
                Ok(Some(answer)) => {
                    self.log_recovery(&format!("node {}", call.node));
                    over.push(call.over(answer));
                }
                Err(error) => over.push(self.failed(call, &error)),
            }
        }
        over
    }

    fn failed(&mut self, call: Call, error: &MeshError) -> Dialled {
        let address = call.address.to_string();
        let Call {
            purpose,
            node,
            key,
            open,
            ..
        } = call;
        self.unreachable(purpose, node, &address, key, open, error)
    }

    /// Authorizes the requests of incoming sessions with `authorize`, and returns the sessions that
    /// must be delivered to a service.
    pub(crate) fn authorized_sessions(
        &mut self,
        authorize: impl FnMut(&NodeKey, Option<&Roster>, &OpenRemote) -> Authorization,
    ) -> Vec<AuthorizedSession> {
        let now = Instant::now();
        let (authorized_sessions, problems) =
            self.incoming.advance(self.roster.as_ref(), authorize, now);
        for (address, why) in problems {
            self.log_unknown_peer(&format!("address {address}"), &why);
        }
        authorized_sessions
    }

    /// The descriptors to poll. Includes the listener as long as there is room for more sessions.
    pub(crate) fn poll_set<'a>(
        &'a self,
        listener: BorrowedFd<'a>,
    ) -> impl Iterator<Item = PollFd<'a>> {
        let calls = self.calls.iter().map(|call| match &call.state {
            State::Connecting(socket) => PollFd::new(socket, PollFlags::OUT),
            State::Speaking(session) => {
                PollFd::from_borrowed_fd(session.as_fd(), session.poll_flags())
            }
        });
        self.incoming.poll_set(listener).chain(calls)
    }

    /// The next deadline of a session.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let calls = self.calls.iter().map(|call| call.until);
        calls.chain(self.incoming.deadline()).min()
    }
}

impl Call {
    /// Makes progress. Returns the answer of the other bus when it has arrived.
    fn advance(
        &mut self,
        identity: &Identity,
        now: Instant,
    ) -> Result<Option<Result<(), BusError>>, MeshError> {
        if let State::Connecting(socket) = &self.state
            && sockets::is_connected(socket.as_fd()).map_err(MeshError::Socket)?
        {
            let socket = rustix::io::fcntl_dupfd_cloexec(socket, 0).map_err(MeshError::Socket)?;
            let mut session = Session::new(socket, identity.dial(self.key)?);
            session.send(&self.open)?;
            self.state = State::Speaking(Box::new(session));
        }
        let answer = match &mut self.state {
            State::Connecting(_) => None,
            State::Speaking(session) => session.receive()?,
        };
        if answer.is_none() && self.until <= now {
            return Err(MeshError::Late);
        }
        Ok(answer)
    }

    fn over(self, answer: Result<(), BusError>) -> Dialled {
        let result = match (answer, self.state) {
            (Err(refused), _) => Err(refused),
            (Ok(()), State::Speaking(session)) => session
                .into_keys()
                .map_err(|error| BusError::Unreachable(format!("{}: {error}", self.node))),
            (Ok(()), State::Connecting(_)) => Err(BusError::Unavailable),
        };
        Dialled {
            purpose: self.purpose,
            node: self.node,
            key: self.key,
            open: self.open,
            result,
        }
    }
}
