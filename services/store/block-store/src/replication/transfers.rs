//! Transfers of blocks to one node. The amount in flight is limited for each node, so that a slow
//! connection delays only its own transfers.

use super::Replication;
use super::in_flight::InFlight;
use super::lanes::{Budget, Lane, LaneState, PerLane};
use super::meter::{Meter, Sample};
use super::window::{BaseDelay, Policy, Window};
use crate::charge::Charge;
use crate::disk::Disk;
use crate::peers::PeerError;
use protocol::block::{BlockError, BlockId, BlockRef, Epoch, HashKey};
use protocol::copies::{CopyAnswer, CopyCall, TransferId};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// The maximum number of blocks that wait in one lane to one node. Further ones become pending
/// copies.
const QUEUE_LENGTH_MAX: usize = 1_024;
/// Time limit for one call that sends a block or a part: the time for 4 MiB at 0.5 Mbit/s.
pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(70);
/// Time limit for a call without block contents.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// A node is *near* if its idle round trip time is at most this.
const NEAR_ROUND_TRIP_MAX: Duration = Duration::from_millis(5);
/// A near node that accepts this many bytes per second counts as part of the local network.
const LOCAL_RATE_MIN: f64 = 12.5e6;

/// One block that is being sent to a node, and the result.
pub(super) type Transfer = Rc<OnceCell<Result<Epoch, PeerError>>>;

/// The transfers to one node, and its measured round trip time.
pub(crate) struct TransferQueue {
    pub(super) lanes: PerLane<LaneState>,
    /// The windows for clients and for repairs, in each direction.
    outgoing: [Window; 2],
    incoming: [Window; 2],
    pub(super) base_delay: BaseDelay,
    /// The large blocks that are being sent in one message. Each uses twice its size in memory.
    whole_blocks: Budget<2>,
    /// The blocks that the peer is being asked to fetch.
    pub(super) pull_requests: Budget<4>,
    /// Whether the last call got no response.
    pub(super) is_unreachable: Cell<bool>,
    /// Whether the latest copy of a commit has missed its [grace period](super::stragglers).
    pub(super) is_late: Cell<bool>,
    /// Blocks that are being sent to the peer.
    pub(super) transfers: InFlight<Result<Epoch, PeerError>>,
    /// Smoothed as in TCP (RFC 6298, section 2.3); `None` before the first measurement.
    round_trip: Cell<Option<Duration>>,
    /// When the peer last accepted a block.
    pub(super) last_accepted: Cell<Option<Instant>>,
    /// The bytes of clients' blocks that this node has sent to the peer.
    pub(super) meter: Meter,
    /// When the peer last failed to forward a block in time.
    pub(super) last_forward_failure: Cell<Option<Instant>>,
}

impl Default for TransferQueue {
    fn default() -> Self {
        let windows = || [Policy::CLIENTS, Policy::REPAIRS].map(Window::new);
        Self {
            lanes: PerLane::default(),
            outgoing: windows(),
            incoming: windows(),
            base_delay: BaseDelay::default(),
            whole_blocks: Budget::default(),
            pull_requests: Budget::default(),
            is_unreachable: Cell::new(false),
            is_late: Cell::new(false),
            transfers: InFlight::default(),
            round_trip: Cell::new(None),
            last_accepted: Cell::new(None),
            meter: Meter::default(),
            last_forward_failure: Cell::new(None),
        }
    }
}

impl TransferQueue {
    /// The smoothed round trip time; `None` before the first measurement.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trip.get()
    }

    pub(super) fn is_near(&self) -> bool {
        let round_trip = self.base_delay.get();
        round_trip.is_some_and(|time| time <= NEAR_ROUND_TRIP_MAX)
    }

    /// Whether the path is as good as a local network. A gateway does not know its zone.
    pub(super) fn is_local(&self) -> bool {
        self.is_near() && self.meter.rate().is_some_and(|rate| rate >= LOCAL_RATE_MIN)
    }

    pub(super) fn add_round_trip(&self, time: Duration) {
        let smoothed = self
            .round_trip
            .get()
            .map_or(time, |previous| previous * 7 / 8 + time / 8);
        self.round_trip.set(Some(smoothed));
        self.base_delay.add(time);
    }

    pub(super) fn outgoing(&self, lane: Lane) -> &Window {
        let [clients, repairs] = &self.outgoing;
        if lane == Lane::Repair {
            repairs
        } else {
            clients
        }
    }

    pub(super) fn incoming(&self, lane: Lane) -> &Window {
        let [clients, repairs] = &self.incoming;
        if lane == Lane::Repair {
            repairs
        } else {
            clients
        }
    }
}

impl<D: Disk> Replication<D> {
    /// Calls a node with a time limit.
    pub(super) async fn call_peer(
        &self,
        node: &str,
        call: CopyCall,
        timeout: Duration,
    ) -> Result<CopyAnswer, PeerError> {
        let answer = match tokio::time::timeout(timeout, self.peers.call(node, call)).await {
            Ok(answer) => answer,
            Err(_) => Err(PeerError::Unreachable(format!(
                "no response within {} s",
                timeout.as_secs()
            ))),
        };
        let is_unreachable = matches!(answer, Err(PeerError::Unreachable(_)));
        self.transfer_queue(node).is_unreachable.set(is_unreachable);
        answer
    }

    /// When a node last accepted bytes in this lane, but no earlier than `start`.
    pub(super) fn last_progress(&self, node: &str, lane: Lane, start: Instant) -> Instant {
        let progress = self
            .transfer_queue(node)
            .lanes
            .get(lane)
            .last_progress
            .get();
        progress.map_or(start, |progress| progress.max(start))
    }

    /// Sends a block from this disk to a node, or joins a transfer that is already in progress.
    /// Returns the epoch of the node's response.
    pub(super) async fn send(
        &self,
        node: &str,
        block: &BlockRef,
        lane: Lane,
    ) -> Result<Epoch, PeerError> {
        let transfer = self.transfer_queue(node).transfers.get_or_insert(&block.id);
        self.join_transfer(&transfer, node, block, lane).await
    }

    /// Waits for the result of a transfer. Takes over if the original caller was cancelled.
    pub(super) async fn join_transfer(
        &self,
        transfer: &OnceCell<Result<Epoch, PeerError>>,
        node: &str,
        block: &BlockRef,
        lane: Lane,
    ) -> Result<Epoch, PeerError> {
        let sent = transfer.get_or_init(|| self.transfer_block(node, block, lane));
        sent.await.clone()
    }

    /// Sends a block without checking for a concurrent transfer. In [`Lane::Repair`] the node may
    /// refuse a block that it has recently swept.
    pub(super) async fn transfer_block(
        &self,
        node: &str,
        block: &BlockRef,
        lane: Lane,
    ) -> Result<Epoch, PeerError> {
        self.transfer_as(self.next_transfer(), node, block, lane)
            .await
    }

    pub(super) fn next_transfer(&self) -> TransferId {
        let serial = self.transfer_count.get();
        self.transfer_count.set(serial + 1);
        let sender = self.shared.epochs.current();
        TransferId { sender, serial }
    }

    /// Like [`Self::transfer_block`], with a given id for the transfer.
    pub(super) async fn transfer_as(
        &self,
        transfer: TransferId,
        node: &str,
        block: &BlockRef,
        lane: Lane,
    ) -> Result<Epoch, PeerError> {
        let queue = self.transfer_queue(node);
        let state = queue.lanes.get(lane);
        if state.length.get() >= QUEUE_LENGTH_MAX {
            return Err(PeerError::Unreachable("the transfer queue is full".into()));
        }
        let slot = Charge::new(&state.length, 1);
        let _room = state.budget.admit(block.length).await;
        drop(slot);
        let samples = [&queue.meter, &self.uplink.meter].map(Meter::begin_sample);
        let answer = match lane != Lane::Small && self.supports_parts(node) {
            // Boxed, because thousands of these futures may wait in the queues.
            true => match Box::pin(self.send_parts(transfer, node, block, lane)).await {
                // Reading the whole block also finds and records damage on this disk.
                Ok(CopyAnswer::Discarded) | Err(PeerError::Refused(BlockError::Damaged)) => None,
                answer => Some(answer?),
            },
            false => None,
        };
        let answer = match answer {
            Some(answer) => answer,
            None => self.send_whole(node, block, lane).await?,
        };
        let CopyAnswer::Kept(epoch) = answer else {
            return Err(unexpected_response());
        };
        if lane != Lane::Repair {
            samples.into_iter().for_each(Sample::finish);
        }
        self.record_kept(node, &block.id, lane, epoch);
        Ok(epoch)
    }

    /// Records that a node has stored a block.
    pub(super) fn record_kept(&self, node: &str, id: &BlockId, lane: Lane, epoch: Epoch) {
        let (queue, now) = (self.transfer_queue(node), Some(Instant::now()));
        queue.lanes.get(lane).last_progress.set(now);
        queue.last_accepted.set(now);
        self.record_holder(id, node, Some(epoch));
    }

    /// Records that a node has received bytes from this one.
    pub(super) fn record_sent(&self, queue: &TransferQueue, lane: Lane, bytes: u32) {
        queue
            .lanes
            .get(lane)
            .last_progress
            .set(Some(Instant::now()));
        if lane != Lane::Repair {
            queue.meter.add(bytes);
            if !queue.is_local() {
                self.uplink.meter.add(bytes);
            }
        }
    }

    /// A client's small block, which may not be on this disk yet.
    pub(super) fn upload_of(&self, id: &BlockId) -> Option<(HashKey, Vec<u8>)> {
        self.uploads.get(id)?.get().cloned()
    }

    pub(super) async fn send_whole(
        &self,
        node: &str,
        block: &BlockRef,
        lane: Lane,
    ) -> Result<CopyAnswer, PeerError> {
        let (id, repair) = (block.id, lane == Lane::Repair);
        if repair {
            self.limit_repair(node, block.length).await;
        }
        let queue = self.transfer_queue(node);
        let _room = match lane {
            Lane::Small => None,
            _ => queue.whole_blocks.admit(block.length).await,
        };
        let (key, bytes) = match self.upload_of(&id) {
            Some(upload) => upload,
            None => self.read_block(block).await?,
        };
        let put = CopyCall::Put {
            id,
            key,
            bytes,
            repair,
        };
        let answer = self.call_peer(node, put, SEND_TIMEOUT).await?;
        self.record_sent(&queue, lane, block.length);
        Ok(answer)
    }

    /// Asks a node which of these blocks it is missing. Also returns the epoch of its reply.
    pub(super) async fn query_missing(
        &self,
        node: &str,
        blocks: Vec<BlockId>,
    ) -> Result<(Vec<BlockId>, Epoch), PeerError> {
        let start_time = Instant::now();
        match self
            .call_peer(node, CopyCall::Lacking { blocks }, QUERY_TIMEOUT)
            .await?
        {
            CopyAnswer::Lacking { blocks, epoch } => {
                self.transfer_queue(node)
                    .add_round_trip(start_time.elapsed());
                Ok((blocks, epoch))
            }
            _ => Err(unexpected_response()),
        }
    }

    /// Asks a node for the sum of a partition (see `CopyCall::Sum`).
    pub(super) async fn query_sum(
        &self,
        node: &str,
        partition: u8,
    ) -> Result<(u64, [u8; 32]), PeerError> {
        match self
            .call_peer(node, CopyCall::Sum { partition }, QUERY_TIMEOUT)
            .await?
        {
            CopyAnswer::Sum { files, names } => Ok((files, names)),
            _ => Err(unexpected_response()),
        }
    }
}

/// Waits for `work`. Gives up with `None` when `last_progress` is older than `timeout`, so that a
/// long queue on a slow link does not count as a failure.
pub(super) async fn unless_stalled<T>(
    timeout: Duration,
    last_progress: impl Fn() -> Option<Instant>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    let mut progress = last_progress().unwrap_or_else(Instant::now);
    loop {
        if let Ok(result) = tokio::time::timeout_at(progress + timeout, &mut work).await {
            return Some(result);
        }
        progress = last_progress().filter(|latest| *latest > progress)?;
    }
}

pub(super) fn unexpected_response() -> PeerError {
    PeerError::Refused(BlockError::Refused("unexpected response".into()))
}
