//! Compression of periodic calls: one short message carries all heartbeats, lease renewals and
//! reports from one node to another.
//!
//! Each kind of periodic call has a *slot*, in which both nodes keep the last call and its answer.
//! If the next call is the same, the caller only names the slot, in a [`PeersCall::Repeat`]. The
//! receiver executes the call again, and returns the difference from its last answer. No answer
//! comes from a cache, so leases and Raft are unaffected. If the two nodes disagree about a slot,
//! for example after a restart, the caller sends the call in full.

use crate::encoding::{decode, encode_to_vec};
use crate::patch;
use crate::peer_links::{PeerLinkError, PeerLinks};
use futures_util::FutureExt;
use futures_util::future::join_all;
use protocol::cluster::NODES_MAX;
use protocol::metadata::{Operation, scope};
use protocol::peers::{Edit, PeersAnswer, PeersCall, RaftMessage};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

/// How long a repeated call waits for others to the same node. They begin at the same
/// [tick](PeerLinks::tick), but a report asks the orchestrator first.
const GATHER_DELAY: Duration = Duration::from_millis(10);
/// How long a call may delay the other answers in its message. Its caller then sends it in full.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);
/// No append without entries is longer, in bytes.
const HEARTBEAT_BYTES_MAX: usize = 96;
/// A read lease on fewer buckets is renewed in full, which is about as short as a digest.
const LEASED_BUCKETS_MIN: usize = 8;
/// The slots before this one are for calls that concern no single shard.
const FIRST_SHARD_SLOT: Slot = 6;
/// The maximum size of a call and its answer in a slot, in bytes.
const EXCHANGE_BYTES_MAX: usize = 32 * 1_024;

/// The number of a bit in [`PeersCall::Repeat`].
type Slot = u32;
/// This call is sent alone, because its answer waits for the block-store.
const SAFETY: Slot = 0;

/// The slot of a periodic call, which must be harmless to repeat and to cancel. The numbers are
/// part of the protocol.
fn slot_of(call: &PeersCall) -> Option<Slot> {
    match call {
        PeersCall::Safety { .. } => Some(SAFETY),
        PeersCall::Renew { .. } => Some(1),
        PeersCall::Report(_) | PeersCall::ReportApplications(..) => Some(2),
        // A gateway polls these.
        PeersCall::Ask { client, call } if client == scope::NODE => match call.operation {
            Operation::Roster => Some(3),
            Operation::PlacementOf { .. } => Some(4),
            _ => None,
        },
        PeersCall::Raft {
            shard,
            message: RaftMessage::Lead { append, .. },
        } if append.len() <= HEARTBEAT_BYTES_MAX => {
            Some(FIRST_SHARD_SLOT + Slot::from(*shard)).filter(|slot| *slot < u64::BITS)
        }
        // With over 29 shards, some of these share a slot with a heartbeat, and are sent in full.
        PeersCall::RequestReadLease { shard, buckets } if buckets.len() >= LEASED_BUCKETS_MIN => {
            63_u32
                .checked_sub((*shard).into())
                .filter(|slot| *slot >= FIRST_SHARD_SLOT)
        }
        _ => None,
    }
}

/// The slot and the encoding of a periodic call; `None` for any other.
pub(crate) fn periodic(call: &PeersCall) -> Option<(Slot, Vec<u8>)> {
    Some((slot_of(call)?, encode_to_vec(call).ok()?))
}

/// An encoded call and its encoded answer.
struct Exchange {
    call: Vec<u8>,
    answer: Vec<u8>,
}

fn digest_of<'a>(exchanges: impl Iterator<Item = &'a Rc<Exchange>>) -> [u8; 8] {
    let parts = exchanges.flat_map(|one| [&one.call, &one.answer]);
    let hashes = parts.flat_map(|part| xxh3_64(part).to_le_bytes());
    xxh3_64(&hashes.collect::<Vec<u8>>()).to_le_bytes()
}

/// The last exchanges in one direction, by node name and slot.
#[derive(Default)]
struct Slots(RefCell<BTreeMap<String, BTreeMap<Slot, Rc<Exchange>>>>);

impl Slots {
    fn get(&self, node: &str, slot: Slot) -> Option<Rc<Exchange>> {
        self.0.borrow().get(node)?.get(&slot).cloned()
    }

    fn take(&self, node: &str, slot: Slot) -> Option<Rc<Exchange>> {
        self.0.borrow_mut().get_mut(node)?.remove(&slot)
    }

    /// Stores and returns an exchange, unless it is too large.
    fn put(
        &self,
        node: &str,
        slot: Slot,
        call: &[u8],
        answer: &PeersAnswer,
    ) -> Option<Rc<Exchange>> {
        let (call, mut answer) = (call.to_vec(), encode_to_vec(answer).ok()?);
        if call.len() + answer.len() > EXCHANGE_BYTES_MAX {
            return None;
        }
        answer.shrink_to_fit();
        let mut nodes = self.0.borrow_mut();
        if nodes.len() > NODES_MAX {
            // Some names belong to former members.
            nodes.clear();
        }
        let exchange = Rc::new(Exchange { call, answer });
        let slots = nodes.entry(node.to_owned()).or_default();
        slots.insert(slot, exchange.clone());
        Some(exchange)
    }
}

/// The result of a repeated call. `None` if it must be sent in full.
type Outcome = Result<Option<PeersAnswer>, PeerLinkError>;
/// The calls of one message, each with its last exchange and its caller.
type Bundle = BTreeMap<Slot, (Rc<Exchange>, oneshot::Sender<Outcome>)>;

/// The periodic calls from and to this node.
#[derive(Default)]
pub(crate) struct Repeats {
    sent: Slots,
    received: Slots,
    /// The next message to each node.
    gathering: RefCell<BTreeMap<String, Bundle>>,
}

impl PeerLinks {
    /// Sends a [`periodic`] call, in short form if it is unchanged.
    pub(crate) async fn send_periodic(
        self: &Rc<Self>,
        node: &str,
        call: &PeersCall,
        (slot, encoded): (Slot, Vec<u8>),
    ) -> Result<PeersAnswer, PeerLinkError> {
        // The slot stays empty if this call fails, because the receiver's may have changed.
        let repeated = match self.repeats.sent.take(node, slot) {
            Some(last) if last.call == encoded => self.repeat(node, slot, last).await?,
            _ => None,
        };
        let answer = match repeated {
            Some(answer) => answer,
            None => self.send(node, call).await?,
        };
        self.repeats.sent.put(node, slot, &encoded, &answer);
        Ok(answer)
    }

    async fn repeat(self: &Rc<Self>, node: &str, slot: Slot, last: Rc<Exchange>) -> Outcome {
        let (caller, outcome) = oneshot::channel();
        if slot == SAFETY {
            self.send_bundle(node, [(slot, (last, caller))].into())
                .await;
        } else {
            let mut gathering = self.repeats.gathering.borrow_mut();
            let bundle = gathering.entry(node.to_owned()).or_insert_with(|| {
                // In its own task, because this caller may give up before the others.
                tokio::task::spawn_local(self.clone().send_gathered(node.to_owned()));
                Bundle::new()
            });
            bundle.insert(slot, (last, caller));
        }
        outcome.await.unwrap_or(Ok(None))
    }

    async fn send_gathered(self: Rc<Self>, node: String) {
        sleep(GATHER_DELAY).await;
        let bundle = self.repeats.gathering.borrow_mut().remove(&node);
        self.send_bundle(&node, bundle.unwrap_or_default()).await;
    }

    /// Sends one message, and waits for its answer as long as any caller does.
    async fn send_bundle(&self, node: &str, mut bundle: Bundle) {
        let call = PeersCall::Repeat {
            slots: bundle.keys().map(|slot| 1_u64 << slot).sum(),
            digest: digest_of(bundle.values().map(|(last, _)| last)),
        };
        let answer = tokio::select! {
            biased;
            _ = join_all(bundle.values_mut().map(|(_, caller)| caller.closed())) => return,
            answer = self.send(node, &call) => answer,
        };
        let patches = answer.map(|answer| match answer {
            PeersAnswer::Repeated(patches) => patches,
            _ => Vec::new(),
        });
        for (number, (last, caller)) in bundle.into_values().enumerate() {
            let outcome = patches.as_ref().map_err(Clone::clone).map(|patches| {
                let answer = patch::apply(&last.answer, patches.get(number)?.as_ref()?)?;
                decode(&answer, "response from another node").ok()
            });
            // The caller may have timed out.
            let _ = caller.send(outcome);
        }
    }

    /// Answers a call from `node` with `execute`, which gets each call of a [`PeersCall::Repeat`]
    /// in full.
    pub async fn answer(
        &self,
        node: &str,
        call: PeersCall,
        execute: impl AsyncFn(PeersCall) -> PeersAnswer,
    ) -> PeersAnswer {
        if let PeersCall::Repeat { slots, digest } = call {
            return PeersAnswer::Repeated(self.answer_bundle(node, slots, digest, execute).await);
        }
        let periodic = periodic(&call);
        let answer = execute(call).await;
        if let Some((slot, call)) = periodic {
            self.repeats.received.put(node, slot, &call, &answer);
        }
        answer
    }

    async fn answer_bundle(
        &self,
        node: &str,
        slots: u64,
        digest: [u8; 8],
        execute: impl AsyncFn(PeersCall) -> PeersAnswer,
    ) -> Vec<Option<Vec<Edit>>> {
        let (received, execute) = (&self.repeats.received, &execute);
        let named = (0..u64::BITS).filter(|slot| slots & (1 << slot) != 0);
        let known = named.filter_map(|slot| Some((slot, received.get(node, slot)?)));
        let known: BTreeMap<Slot, Rc<Exchange>> = known.collect();
        if digest_of(known.values()) != digest {
            return Vec::new();
        }
        let is_alone = known.len() == 1;
        let patches = known.into_iter().map(|(slot, last)| async move {
            // The future is large, so it is not moved around.
            let answering = execute(decode(&last.call, "repeated call").ok()?).boxed_local();
            let answer = match is_alone {
                true => answering.await,
                false => timeout(ANSWER_TIMEOUT, answering).await.ok()?,
            };
            let new = received.put(node, slot, &last.call, &answer)?;
            Some(patch::diff(&last.answer, &new.answer))
        });
        join_all(patches).await
    }
}

#[cfg(test)]
mod tests;
