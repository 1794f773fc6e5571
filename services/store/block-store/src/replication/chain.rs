//! Sends a commit's block over a slow uplink only once. The replicas in other zones form a *chain*:
//! the first gets the block from this node, and each [forwards](super::forward) it to the next.
//!
//! This node requests and watches each hop, and sends the copy itself if the hop fails or is slow.
//! To the rest of the store, a forwarded copy is a transfer like any other.

use super::Lane;
use super::commit::Commit;
use super::lanes::{Budget, PerLane};
use super::meter::{Meter, Sample};
use super::transfers::{SEND_TIMEOUT, Transfer, unless_stalled};
use crate::charge::Charge;
use crate::disk::Disk;
use crate::peers::PeerError;
use futures_util::future::join_all;
use protocol::block::Epoch;
use protocol::copies::{CopyAnswer, CopyCall, ForwardRequest, TransferId};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{OnceCell, SemaphorePermit, watch};
use tokio::time::Instant;

/// The rate of an uplink that has not been measured, in bytes per second.
const ASSUMED_RATE: f64 = 10e6;
/// The delay that a hop may add to a copy, besides round trips: the forwarder's sync.
const HOP_DELAY: Duration = Duration::from_millis(25);
/// The maximum number of chains. Further blocks are sent directly.
const CHAINS_MAX: usize = 1_024;
/// The bytes that one node may have to forward in one lane. This bounds the lag of the last copies.
const FORWARD_BYTES_MAX: usize = 16 << 20;
/// A block counts as at least this many bytes, so that requests leave room for other calls.
const BLOCK_WEIGHT_MIN: u32 = 256 << 10;
/// A forwarder has failed if it neither responds nor accepts bytes for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// A hop has failed if its block does not move for this long, even if the uplink is busy.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failed hop, its forwarder is not used for this long.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
/// A node that receives this many times more slowly than another does not forward, for this long.
const SLOW_FACTOR: f64 = 4.0;
const SLOW_PAUSE: Duration = Duration::from_secs(300);

/// This node's use of its zone's uplink.
#[derive(Default)]
pub(super) struct Uplink {
    pub(super) meter: Meter,
    /// The bytes of the commits that are waiting for their quorum.
    pub(super) commit_bytes: Rc<Cell<usize>>,
    chain_count: Rc<Cell<usize>>,
    /// The blocks on their first hop. The others wait, so that their order of nodes is chosen late.
    budgets: PerLane<Budget<3>>,
}

/// The copies of one block that share the uplink.
struct Chain<'a, D: Disk> {
    commit: &'a Commit<D>,
    nodes: Vec<u8>,
    transfer: TransferId,
    /// The nodes in the order of their hops. Any others get direct copies.
    order: OnceCell<Vec<u8>>,
    /// Held until the first copy ends or the first hop fails.
    room: Cell<Option<SemaphorePermit<'a>>>,
    /// Whether each copy that has ended has succeeded.
    outcomes: watch::Sender<BTreeMap<u8, bool>>,
}

impl<D: Disk> Commit<D> {
    /// Starts the copies that gain from a chain, and returns their nodes.
    pub(super) fn start_chain(self: &Rc<Self>) -> Vec<u8> {
        let count = &self.replication.uplink.chain_count;
        if !self.replication.all_run_0_4.get() || count.get() >= CHAINS_MAX {
            return Vec::new();
        }
        let mut nodes = self.replicas.others();
        nodes.retain(|node| self.gains_from_chain(*node));
        if nodes.len() < 2 {
            return Vec::new();
        }
        let register = |node: &u8| {
            (
                *node,
                self.queue(*node).transfers.get_or_insert(&self.block.id),
            )
        };
        let copies = nodes.iter().map(register).collect();
        tokio::task::spawn_local(self.clone().run_chain(copies, Charge::new(count, 1)));
        nodes
    }

    /// Whether direct copies to this node would delay the waiting commits by more than a hop does.
    fn gains_from_chain(&self, node: u8) -> bool {
        let (queue, uplink) = (self.queue(node), &self.replication.uplink);
        let Some(round_trip) = queue.base_delay.get() else {
            return false;
        };
        // Between near nodes, small blocks wait for disks and CPUs rather than for the network.
        let is_cheap = (self.lane == Lane::Small && queue.is_near())
            || queue.is_local()
            || self.replicas.is_in_own_zone(node);
        let seconds =
            uplink.commit_bytes.get() as f64 / uplink.meter.rate().unwrap_or(ASSUMED_RATE);
        !is_cheap
            && seconds > (2 * round_trip + HOP_DELAY).as_secs_f64()
            && !queue.is_unreachable.get()
            && queue.transfers.get(&self.block.id).is_none()
    }

    async fn run_chain(self: Rc<Self>, copies: Vec<(u8, Transfer)>, _count: Charge) {
        let chain = Chain {
            commit: &self,
            nodes: copies.iter().map(|(node, _)| *node).collect(),
            transfer: self.replication.next_transfer(),
            order: OnceCell::new(),
            room: Cell::new(None),
            outcomes: watch::Sender::default(),
        };
        let copies = copies.into_iter().map(async |(node, transfer)| {
            let sent = transfer.get_or_init(|| chain.deliver(node)).await.clone();
            chain.room.take();
            chain
                .outcomes
                .send_modify(|all| all.extend([(node, sent.is_ok())]));
            self.report(node, sent);
        });
        join_all(copies).await;
    }

    /// Orders `nodes` into a chain. Only its last node may be unfit to forward.
    fn order_hops(&self, nodes: &[u8]) -> Vec<u8> {
        let backlog = |node: &u8| self.queue(*node).lanes.get(self.lane).forward_bytes.get();
        let rate = |node: &u8| self.queue(*node).meter.recent_rate(SLOW_PAUSE);
        let best_rate = nodes.iter().filter_map(rate).fold(0.0, f64::max);
        let can_forward = |node: &u8| {
            let failure = self.queue(*node).last_forward_failure.get();
            failure.is_none_or(|time| time.elapsed() > FAILURE_PAUSE)
                && rate(node).is_none_or(|rate| rate * SLOW_FACTOR >= best_rate)
                && backlog(node) < FORWARD_BYTES_MAX
        };
        let mut ranking = self
            .replication
            .nodes_by_distance(&self.replicas, &self.block.id);
        ranking.retain(|node| nodes.contains(node));
        // A node without a rate goes first, so that it gets one.
        ranking.sort_by_key(|node| (backlog(node), rate(node).is_some()));
        let (mut order, unfit): (Vec<u8>, Vec<u8>) = ranking.iter().copied().partition(can_forward);
        // During a move, a zone can have two replicas. One gets the block from the other.
        let zone = |node: &u8| self.replicas.zone(*node);
        order.sort_by_key(|node| ranking.iter().position(|other| zone(other) == zone(node)));
        order.extend(unfit.first());
        order
    }
}

impl<D: Disk> Chain<'_, D> {
    fn weight(&self) -> u32 {
        self.commit.block.length.max(BLOCK_WEIGHT_MIN)
    }

    /// Waits for the block's turn on the uplink, and chooses the order of the nodes.
    async fn depart(&self) -> Vec<u8> {
        let commit = self.commit;
        if commit.lane != Lane::Small {
            commit.departure.set(None);
            let budget = commit.replication.uplink.budgets.get(commit.lane);
            self.room.set(budget.admit(self.weight()).await);
            commit.departure.set(Some(Instant::now()));
        }
        commit.order_hops(&self.nodes)
    }

    /// Gets the block to `node`: through its predecessor if possible, and otherwise directly.
    async fn deliver(&self, node: u8) -> Result<Epoch, PeerError> {
        let Commit {
            replication,
            block,
            lane,
            ..
        } = self.commit;
        let name = self.commit.replicas.name(node);
        let order = self.order.get_or_init(|| self.depart()).await;
        let Some(&[forwarder, _]) = order.array_windows().find(|[_, next]| *next == node) else {
            if order.len() < 2 {
                self.room.take();
            }
            return replication
                .transfer_as(self.transfer, name, block, *lane)
                .await;
        };
        if let Some(epoch) = self.run_hop(forwarder, node).await {
            replication.record_kept(name, &block.id, *lane, epoch);
            return Ok(epoch);
        }
        let queue = self.commit.queue(forwarder);
        queue.last_forward_failure.set(Some(Instant::now()));
        self.room.take();
        // A new transfer, because forwarded parts may still arrive.
        replication.transfer_block(name, block, *lane).await
    }

    /// Returns the epoch in which `target` has stored the block; `None` if the hop has failed.
    async fn run_hop(&self, forwarder: u8, target: u8) -> Option<Epoch> {
        let queue = self.commit.queue(forwarder);
        let backlog = &queue.lanes.get(self.commit.lane).forward_bytes;
        let _backlog = Charge::new(backlog, self.weight() as usize);
        let mut outcomes = self.outcomes.subscribe();
        tokio::select! {
            biased;
            _ = outcomes.wait_for(|all| all.get(&forwarder) == Some(&false)) => None,
            epoch = self.watch_hop(forwarder, target) => epoch,
        }
    }

    async fn watch_hop(&self, forwarder: u8, target: u8) -> Option<Epoch> {
        let Commit {
            replication, lane, ..
        } = self.commit;
        let (mut position, mut progress) = (0, Instant::now());
        loop {
            let uplink = replication.uplink.meter.begin_sample();
            let sent = match self.request_forward(forwarder, target).await? {
                CopyAnswer::Kept(epoch) => return Some(epoch),
                CopyAnswer::Forwarding { sent } => sent.max(position),
                _ => return None,
            };
            if sent > position {
                progress = Instant::now();
                let queue = self.commit.queue(target);
                queue.lanes.get(*lane).last_progress.set(Some(progress));
            } else if self.outcomes.borrow().is_empty() {
                // The block may be queued behind others on its first hop.
                let first = self.commit.replicas.name(*self.order.get()?.first()?);
                progress = replication.last_progress(first, *lane, progress);
            }
            if progress.elapsed() > STALL_TIMEOUT
                || self.is_direct_faster(target, &uplink, position..sent)
            {
                return None;
            }
            position = sent;
        }
    }

    async fn request_forward(&self, forwarder: u8, target: u8) -> Option<CopyAnswer> {
        let Commit {
            replication,
            replicas,
            block,
            ..
        } = self.commit;
        let call = CopyCall::Forward(ForwardRequest {
            transfer: self.transfer,
            id: block.id,
            length: block.length,
            target: replicas.name(target).into(),
        });
        let (queue, start) = (self.commit.queue(forwarder), Some(Instant::now()));
        let answer = replication.call_peer(replicas.name(forwarder), call, SEND_TIMEOUT);
        let last_response = || queue.meter.last_bytes().max(start);
        unless_stalled(SILENCE_TIMEOUT, last_response, answer)
            .await?
            .ok()
    }

    /// Whether the uplink has room for a direct copy, which would take less than half as long as the
    /// rest of the hop. The hop has sent the bytes `moved` during the sample `uplink`.
    fn is_direct_faster(
        &self,
        target: u8,
        uplink: &Sample<'_>,
        moved: std::ops::Range<u32>,
    ) -> bool {
        let (commit, length) = (self.commit, self.commit.block.length);
        let rate = commit.queue(target).meter.rate();
        let Some(rate) = rate.or(commit.replication.uplink.meter.rate()) else {
            return false;
        };
        let hop_rate = moved.len() as f64 / uplink.seconds();
        let remaining = f64::from(length.saturating_sub(moved.end));
        uplink.rate() < rate / 2.0 && remaining > hop_rate * 2.0 * f64::from(length) / rate
    }
}
