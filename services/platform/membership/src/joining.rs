//! Joining a cluster: a node with an invitation requests admission over a stream from the bus, and
//! gets the roster or an error.
//!
//! Membership tells the bus which node to connect to. The bus does not report failures, so the
//! interval between attempts grows. An attempt whose answer was lost is harmless to repeat.

use protocol::channel::MessageError;
use protocol::cluster::{
    Admission, AdmissionCall, AdmissionError, GossipKey, NodeEntry, NodeKey, Roster,
};
use protocol::membership::MembershipAnswer;
use protocol::token::Token;
use protocol::wire::{Conversation, Numbered};
use runtime::Stream;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use std::fmt;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// The first interval between two attempts. It doubles each time.
const WAIT_FIRST: Duration = Duration::from_secs(2);
/// The longest interval after network problems.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The interval after a refusal that an operator must resolve.
const WAIT_REFUSED: Duration = Duration::from_secs(5 * 60);
/// The timeout for the answer of the other node.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Why an attempt failed.
#[derive(Debug)]
enum Failure {
    /// The stream failed, or the answer was not a valid message.
    Stream(MessageError),
    /// The other node closed the stream without an answer.
    Ended,
    /// No answer within [`ANSWER_WITHIN`].
    Late,
    /// The other node has refused.
    Refused(AdmissionError),
    /// The other node has admitted this one, but its roster is invalid.
    InvalidRoster(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream(error) => write!(f, "the connection failed: {error}"),
            Self::Ended => write!(f, "the other node hung up without an answer"),
            Self::Late => write!(
                f,
                "the other node has not answered within {} s",
                ANSWER_WITHIN.as_secs()
            ),
            Self::Refused(error) => error.fmt(f),
            Self::InvalidRoster(why) => {
                write!(f, "the other node returned an invalid roster: {why}")
            }
        }
    }
}

impl Failure {
    /// Whether an early retry can succeed.
    fn is_temporary(&self) -> bool {
        match self {
            Self::Refused(error) => matches!(error, AdmissionError::Unavailable(_)),
            Self::InvalidRoster(_) => false,
            _ => true,
        }
    }
}

/// The state of a node that is joining.
pub(crate) struct Joining {
    token: Token,
    /// The time of the next attempt, and the interval after it.
    next: Instant,
    wait: Duration,
    attempt: Option<Attempt>,
    /// The last attempt failed for this reason, and a further one would, too.
    refusal: Option<String>,
}

/// An attempt in progress.
struct Attempt {
    stream: Stream,
    until: Instant,
}

impl Joining {
    pub(crate) fn new(token: Token, now: Instant) -> Self {
        runtime::info!(
            "joining the cluster {} through the node at {}",
            token.cluster,
            token.mesh
        );
        Self {
            token,
            next: now,
            wait: WAIT_FIRST,
            attempt: None,
            refusal: None,
        }
    }

    /// Why this node cannot join until an operator does something.
    pub(crate) fn take_refusal(&mut self) -> Option<String> {
        self.refusal.take()
    }

    /// The request for a connection to the inviting node, if an attempt is due.
    pub(crate) fn connection_request(&mut self, now: Instant) -> Option<MembershipAnswer> {
        if self.attempt.is_some() || now < self.next {
            return None;
        }
        self.schedule_retry(now);
        Some(MembershipAnswer::Wanting {
            mesh: self.token.mesh.to_string(),
            key: self.token.key,
        })
    }

    fn schedule_retry(&mut self, now: Instant) {
        self.next = now + self.wait;
        self.wait = (self.wait * 2).min(WAIT_MAX);
    }

    /// Requests the admission of `own` over the stream.
    pub(crate) fn request_admission(&mut self, stream: OwnedFd, own: NodeEntry, now: Instant) {
        let call = Numbered {
            id: 0,
            body: AdmissionCall::Join {
                cluster: self.token.cluster,
                secret: self.token.secret,
                node: own,
            },
        };
        let stream = Stream::new(stream);
        match stream.send_message::<Admission>(&call) {
            Ok(()) => {
                let until = now + ANSWER_WITHIN;
                self.attempt = Some(Attempt { stream, until });
            }
            Err(error) => self.failed(&Failure::Stream(error), now),
        }
    }

    /// The events to poll for.
    pub(crate) fn poll_fd(&self) -> Option<PollFd<'_>> {
        let attempt = self.attempt.as_ref()?;
        let events = match attempt.stream.is_sending() {
            true => PollFlags::IN | PollFlags::OUT,
            false => PollFlags::IN,
        };
        Some(PollFd::from_borrowed_fd(attempt.stream.as_fd(), events))
    }

    /// The deadline of the current attempt.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.attempt.as_ref().map(|attempt| attempt.until)
    }

    /// Makes progress without waiting. Returns the roster once this node, whose keys are `own`, is
    /// admitted.
    pub(crate) fn turn(&mut self, own: (NodeKey, GossipKey), now: Instant) -> Option<Roster> {
        let attempt = self.attempt.as_mut()?;
        let answer = match attempt.turn() {
            Ok(None) if now < attempt.until => return None,
            Ok(None) => Err(Failure::Late),
            Ok(Some(Ok(roster))) => check_roster(roster, &self.token, own),
            Ok(Some(Err(error))) => Err(Failure::Refused(error)),
            Err(failure) => Err(failure),
        };
        self.attempt = None;
        match answer {
            Ok(roster) => Some(roster),
            Err(failure) => {
                self.failed(&failure, now);
                None
            }
        }
    }

    fn failed(&mut self, failure: &Failure, now: Instant) {
        if failure.is_temporary() {
            self.schedule_retry(now);
        } else {
            (self.next, self.wait) = (now + WAIT_REFUSED, WAIT_REFUSED);
            let mesh = &self.token.mesh;
            self.refusal = Some(format!(
                "the cluster does not admit this node, says the one at {mesh}: {failure}"
            ));
        }
        runtime::error!(
            "not admitted to the cluster by the node at {}: {failure}; next attempt in {} s",
            self.token.mesh,
            (self.next - now).as_secs()
        );
    }
}

/// Accepts the roster if it is of the token's cluster and contains this node with its keys.
fn check_roster(
    roster: Roster,
    token: &Token,
    (key, gossip_key): (NodeKey, GossipKey),
) -> Result<Roster, Failure> {
    if roster.cluster != token.cluster {
        return Err(Failure::InvalidRoster(
            "it belongs to another cluster".into(),
        ));
    }
    if let Some(broken) = roster.broken_rule() {
        return Err(Failure::InvalidRoster(broken));
    }
    match roster.member(&key) {
        Some(entry) if entry.gossip_key == gossip_key => Ok(roster),
        _ => Err(Failure::InvalidRoster("this node is not in it".into())),
    }
}

impl Attempt {
    fn turn(&mut self) -> Result<Option<<Admission as Conversation>::Answer>, Failure> {
        match self.stream.flush() {
            Ok(()) | Err(Errno::AGAIN) => {}
            Err(errno) => return Err(Failure::Stream(MessageError::Send(errno))),
        }
        match self.stream.receive_message::<Admission, Numbered<_>>() {
            Ok(Some(Numbered { body, .. })) => Ok(Some(body)),
            Ok(None) => Err(Failure::Ended),
            Err(error) if error.would_block() => Ok(None),
            Err(error) => Err(Failure::Stream(error)),
        }
    }
}
