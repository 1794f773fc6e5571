//! Connections to metadata on other nodes: one to each node, opened when it is needed and shared by
//! all users in this process.
//!
//! If a node cannot be reached, calls to it fail immediately for [`RECONNECT_DELAY`], so that eight
//! groups do not constantly try to connect to a dead node. Nothing is queued: each caller waits for
//! its response, up to its own timeout.

use crate::earlier_releases::for_release;
use crate::raft_id_of;
use crate::repeats::{self, Repeats};
use futures_util::future::LocalBoxFuture;
use protocol::cluster::Roster;
use protocol::membership::Member;
use protocol::message;
use protocol::message::Message;
use protocol::peers::{Peers, PeersAnswer, PeersCall};
use protocol::release;
use runtime::{Bus, CallError, Client, Link};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until};

/// Ticks with this or a longer interval may be slightly late, which saves wake-ups.
const COARSE_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// How long calls to a node fail immediately after the node could not be reached.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

/// Sends calls to metadata on other nodes. One call is one attempt on one connection. The
/// implementation opens, keeps and shares the connections.
pub trait PeerTransport {
    /// Sends a call to the node with this name. Returns [`CallError::Lost`] if the node may have
    /// received the call, and any other error only if the call was definitely not delivered.
    fn ask<'a>(
        &'a self,
        node: &'a str,
        call: &'a PeersCall,
    ) -> LocalBoxFuture<'a, Result<PeersAnswer, CallError>>;
}

/// Returns the current connection to metadata on the node with this name, or opens a new one.
pub type Connect = dyn Fn(String) -> LocalBoxFuture<'static, Result<Client<Peers>, CallError>>;

impl PeerTransport for Box<Connect> {
    fn ask<'a>(
        &'a self,
        node: &'a str,
        call: &'a PeersCall,
    ) -> LocalBoxFuture<'a, Result<PeersAnswer, CallError>> {
        Box::pin(async move {
            let client = self(node.to_owned()).await?;
            let (answer, _descriptors) = client.call(call, &[]).await?;
            Ok(answer)
        })
    }
}

/// One link to each node, over connections from the bus.
pub struct BusTransport {
    bus: Bus,
    links: RefCell<HashMap<String, Rc<Link<Peers>>>>,
}

impl BusTransport {
    /// Returns a transport that opens links on demand, over connections from `bus`.
    pub fn new(bus: Bus) -> Self {
        Self {
            bus,
            links: RefCell::default(),
        }
    }

    fn link(&self, node: &str) -> Rc<Link<Peers>> {
        let mut links = self.links.borrow_mut();
        let link = links.entry(node.to_owned());
        let new = || Rc::new(Link::on(self.bus.clone(), "metadata", node));
        link.or_insert_with(new).clone()
    }
}

impl PeerTransport for BusTransport {
    fn ask<'a>(
        &'a self,
        node: &'a str,
        call: &'a PeersCall,
    ) -> LocalBoxFuture<'a, Result<PeersAnswer, CallError>> {
        Box::pin(async move {
            let client = self.link(node).client().await?;
            let (answer, _descriptors) = client.call(call, &[]).await?;
            Ok(answer)
        })
    }
}

/// A transport on which every call fails.
struct NoTransport;

impl PeerTransport for NoTransport {
    fn ask<'a>(
        &'a self,
        _node: &'a str,
        _call: &'a PeersCall,
    ) -> LocalBoxFuture<'a, Result<PeersAnswer, CallError>> {
        Box::pin(async { Err(CallError::NotSent) })
    }
}

/// The connections to all other nodes.
pub struct PeerLinks {
    transport: Box<dyn PeerTransport>,
    /// The maximum size of a message, in bytes.
    message_bytes_max: usize,
    /// The members of the cluster, with their current names.
    roster: watch::Receiver<Option<Roster>>,
    /// The nodes that have not answered their last call, with the time until which calls to them
    /// fail immediately, and the reason.
    failures: RefCell<HashMap<String, (Instant, Message)>>,
    /// The release of each node by Raft ID, according to gossip.
    releases: RefCell<HashMap<u64, u32>>,
    /// The assumed release of a node that gossip has not reported yet.
    assumed_release: Cell<u32>,
    pub(crate) repeats: Repeats,
    /// The time from which [`Self::tick`] counts.
    created: Instant,
}

/// Why a call got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerLinkError {
    /// The call was not sent, so it had no effect.
    #[error("{0}")]
    NotSent(Message),
    /// The call may or may not have taken effect.
    #[error("{0}")]
    Lost(Message),
}

fn about_node(node: &str, problem: Message) -> Message {
    message!("about-node", "node {node}: ", node) + problem
}

impl PeerLinks {
    /// Creates connections to the members of `roster` over `transport`. A message has at most
    /// `message_bytes_max` bytes.
    pub fn new(
        message_bytes_max: usize,
        roster: watch::Receiver<Option<Roster>>,
        transport: impl PeerTransport + 'static,
    ) -> Self {
        Self {
            transport: Box::new(transport),
            message_bytes_max,
            roster,
            failures: RefCell::default(),
            releases: RefCell::default(),
            assumed_release: Cell::new(release::FIRST),
            repeats: Repeats::default(),
            created: Instant::now(),
        }
    }

    /// Returns connections for a standalone node: every call fails.
    pub fn none() -> Self {
        let (_, roster) = watch::channel(None);
        Self::new(protocol::wire::MESSAGE_BYTES_MAX, roster, NoTransport)
    }

    /// The members of the cluster, as this node knows them.
    pub fn roster(&self) -> &watch::Receiver<Option<Roster>> {
        &self.roster
    }

    /// Returns the current name of the node with this Raft ID, or `known` if the roster does not
    /// contain it. Names may change, IDs do not.
    pub fn name(&self, raft_id: u64, known: &str) -> String {
        let roster = self.roster.borrow();
        let mut members = roster.iter().flat_map(Roster::members);
        let node = members.find(|node| raft_id_of(&node.key) == raft_id);
        node.map_or_else(|| known.to_owned(), |node| node.name.clone())
    }

    /// Returns the [`release`] of the node with this Raft ID, which determines the messages that it
    /// supports. [`release::FIRST`] until gossip has reported it.
    pub fn release_of(&self, raft_id: u64) -> u32 {
        let known = self.releases.borrow().get(&raft_id).copied();
        known.unwrap_or(self.assumed_release.get())
    }

    /// Like [`Self::release_of`], for the node with this name.
    fn release_at(&self, node: &str) -> u32 {
        let roster = self.roster.borrow();
        let entry = roster.as_ref().and_then(|roster| roster.named(node));
        entry.map_or(release::FIRST, |entry| {
            self.release_of(raft_id_of(&entry.key))
        })
    }

    /// Like [`Self::release_of`], but `None` until gossip has reported the release.
    pub fn reported_release(&self, raft_id: u64) -> Option<u32> {
        let known = self.releases.borrow().get(&raft_id).copied();
        let assumed = self.assumed_release.get();
        known.or((assumed > release::FIRST).then_some(assumed))
    }

    /// Records the releases that gossip reports. A member that gossip has not reached since this
    /// node started has no version.
    pub fn learn_releases(&self, members: &[Member]) {
        let reported = members.iter().filter(|member| !member.version.is_empty());
        let release = |member: &Member| {
            let release = release::of_version(&member.version);
            (raft_id_of(&member.key), release)
        };
        self.releases.borrow_mut().extend(reported.map(release));
    }

    /// Sets the assumed release, for nodes without gossip.
    #[cfg(any(test, feature = "testing"))]
    pub fn assume_release(&self, release: u32) {
        self.assumed_release.set(release);
    }

    /// Waits for the next multiple of `interval` since this process started. Tasks that wait with
    /// this function share their wake-ups, and their periodic calls share a message.
    pub fn tick(&self, interval: Duration) -> Sleep {
        let now = Instant::now();
        let past_ns = (now - self.created).as_nanos() % interval.as_nanos();
        let deadline = now + interval - Duration::from_nanos(past_ns as u64);
        match interval >= COARSE_INTERVAL_MIN {
            true => runtime::sleep_until_about(deadline),
            false => sleep_until(deadline),
        }
    }

    /// The maximum payload size of a message, in bytes.
    pub fn payload_bytes_max(&self) -> usize {
        // A generous allowance for the message envelope.
        const OVERHEAD_BYTES: usize = 1_024;
        self.message_bytes_max.saturating_sub(OVERHEAD_BYTES)
    }

    /// Sends a call to the node with this name, and waits for the response for at most `timeout`.
    pub async fn call(
        self: &Rc<Self>,
        node: &str,
        call: &PeersCall,
        timeout: Duration,
    ) -> Result<PeersAnswer, PeerLinkError> {
        let failure = self.failures.borrow().get(node).cloned();
        if let Some((_, why)) = failure.filter(|(until, _)| Instant::now() < *until) {
            return Err(PeerLinkError::NotSent(why));
        }
        // Most calls are Raft messages, which are the same in all releases.
        let is_forwarded = matches!(
            call,
            PeersCall::Ask { .. } | PeersCall::Bring { .. } | PeersCall::ReadInZone { .. }
        );
        let translated = is_forwarded.then(|| for_release(call, self.release_at(node)));
        let translated = translated.flatten();
        let call = translated.as_ref().unwrap_or(call);
        let periodic = repeats::periodic(call).filter(|_| self.release_at(node) >= release::V0_4);
        let sent = async {
            match periodic {
                Some(periodic) => Box::pin(self.send_periodic(node, call, periodic)).await,
                None => self.send(node, call).await,
            }
        };
        let answer = tokio::time::timeout(timeout, sent).await;
        answer.map_err(|_| {
            let ms = timeout.as_millis();
            let why = message!("no-response-within", "no response within {ms} ms", ms);
            self.record_loss(node, why)
        })?
    }

    /// Records that the node has not responded. The next call to it is still sent.
    fn record_loss(&self, node: &str, why: Message) -> PeerLinkError {
        let why = about_node(node, why);
        let mut failures = self.failures.borrow_mut();
        failures
            .entry(node.into())
            .or_insert((Instant::now(), why.clone()));
        PeerLinkError::Lost(why)
    }

    /// Whether a call to the node has failed since its last response.
    pub fn has_failed(&self, node: &str) -> bool {
        self.failures.borrow().contains_key(node)
    }

    /// Sends one message, and waits for its response without a time limit.
    pub(crate) async fn send(
        &self,
        node: &str,
        call: &PeersCall,
    ) -> Result<PeersAnswer, PeerLinkError> {
        match self.transport.ask(node, call).await {
            Ok(answer) => {
                self.failures.borrow_mut().remove(node);
                Ok(answer)
            }
            // The node has received the call, or may have received it.
            Err(error @ CallError::Lost) => Err(self.record_loss(node, error.message())),
            Err(error) => {
                let why = about_node(node, error.message());
                if error != CallError::TooLong {
                    let until = Instant::now() + RECONNECT_DELAY;
                    self.failures
                        .borrow_mut()
                        .insert(node.to_owned(), (until, why.clone()));
                }
                Err(PeerLinkError::NotSent(why))
            }
        }
    }
}
