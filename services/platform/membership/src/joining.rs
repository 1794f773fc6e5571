//! Joining a cluster: a node with an invitation requests admission over a stream from the bus, and
//! gets the roster or an error.
//!
//! Membership tells the bus which node to connect to. The bus does not report failures, so the
//! interval between attempts grows. Retrying after a lost response is safe.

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
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// The first interval between two attempts. It doubles each time.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
/// The longest interval after network problems.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// The interval after a refusal that an operator must resolve.
const REFUSED_DELAY: Duration = Duration::from_secs(5 * 60);
/// The timeout for the other node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The stream failed, or the response was not a valid message.
    #[error("the connection failed: {0}")]
    Stream(MessageError),
    /// The other node closed the stream without a response.
    #[error("the other node closed the connection without a response")]
    Closed,
    /// No response within [`RESPONSE_TIMEOUT`].
    #[error("no response within {} s", RESPONSE_TIMEOUT.as_secs())]
    Timeout,
    /// The other node has refused.
    #[error("{0}")]
    Refused(AdmissionError),
    /// The other node has admitted this one, but its roster is invalid.
    #[error("the other node returned an invalid roster: {0}")]
    InvalidRoster(String),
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
    delay: Duration,
    attempt: Option<Attempt>,
    /// Why the last attempt failed, if retrying cannot fix it.
    refusal: Option<String>,
}

/// An attempt in progress.
struct Attempt {
    stream: Stream,
    until: Instant,
}

impl Joining {
    pub(crate) fn new(token: Token, now: Instant) -> Self {
        runtime::info!("joining cluster {} via {}", token.cluster, token.mesh);
        Self {
            token,
            next: now,
            delay: RETRY_DELAY_MIN,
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
        Some(MembershipAnswer::JoinRequired(self.token.contacts()))
    }

    fn schedule_retry(&mut self, now: Instant) {
        self.next = now + self.delay;
        self.delay = (self.delay * 2).min(RETRY_DELAY_MAX);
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
                let until = now + RESPONSE_TIMEOUT;
                self.attempt = Some(Attempt { stream, until });
            }
            Err(error) => self.record_failure(&Failure::Stream(error), now),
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
    pub(crate) fn tick(&mut self, own: (NodeKey, GossipKey), now: Instant) -> Option<Roster> {
        let attempt = self.attempt.as_mut()?;
        let answer = match attempt.tick() {
            Ok(None) if now < attempt.until => return None,
            Ok(None) => Err(Failure::Timeout),
            Ok(Some(Ok(roster))) => check_roster(roster, &self.token, own),
            Ok(Some(Err(error))) => Err(Failure::Refused(error)),
            Err(failure) => Err(failure),
        };
        self.attempt = None;
        answer
            .inspect_err(|failure| self.record_failure(failure, now))
            .ok()
    }

    fn record_failure(&mut self, failure: &Failure, now: Instant) {
        let mesh = &self.token.mesh;
        let why = format!("not admitted to the cluster by the node at {mesh}: {failure}");
        if failure.is_temporary() {
            self.schedule_retry(now);
        } else {
            (self.next, self.delay) = (now + REFUSED_DELAY, REFUSED_DELAY);
            self.refusal = Some(why.clone());
        }
        runtime::error!("{why}; next attempt in {} s", (self.next - now).as_secs());
    }
}

/// Accepts the roster if it belongs to the token's cluster and contains this node with its keys.
fn check_roster(
    roster: Roster,
    token: &Token,
    (key, gossip_key): (NodeKey, GossipKey),
) -> Result<Roster, Failure> {
    if roster.cluster != token.cluster {
        return Err(Failure::InvalidRoster("wrong cluster ID".into()));
    }
    if let Some(error) = roster.validation_error() {
        return Err(Failure::InvalidRoster(error));
    }
    match roster.member(&key) {
        Some(entry) if entry.gossip_key == gossip_key => Ok(roster),
        _ => Err(Failure::InvalidRoster("this node is not in it".into())),
    }
}

impl Attempt {
    fn tick(&mut self) -> Result<Option<<Admission as Conversation>::Answer>, Failure> {
        match self.stream.flush() {
            Ok(()) | Err(Errno::AGAIN) => {}
            Err(errno) => return Err(Failure::Stream(MessageError::Send(errno))),
        }
        match self.stream.receive_message::<Admission, Numbered<_>>() {
            Ok(Some(Numbered { body, .. })) => Ok(Some(body)),
            Ok(None) => Err(Failure::Closed),
            Err(error) if error.would_block() => Ok(None),
            Err(error) => Err(Failure::Stream(error)),
        }
    }
}
