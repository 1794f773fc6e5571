//! Sends the block of a client's commit to its replicas, and waits for a quorum.

use super::stragglers::{GracePeriod, is_worth_waiting_for};
use super::transfers::{TransferQueue, unless_stalled};
use super::{Holders, Lane, ReplicaSet, Replication};
use crate::charge::Charge;
use crate::disk::Disk;
use crate::peers::PeerError;
use crate::pins::LocalId;
use protocol::block::{BlockError, BlockId, BlockRef, Epoch, HashKey};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::Instant;

/// How long a commit waits for enough copies without any transfer progress. Shorter than client
/// timeouts.
pub(super) const REPLICATE_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a commit without a quorum retries unreachable nodes. Their services may be restarting,
/// and many clients give up after less than a second.
const RETRY_PERIOD: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The maximum number of retries for one commit. It is needed because progress on a node restarts
/// [`RETRY_PERIOD`] for that node.
const RETRIES_MAX: u32 = 256;

/// The key and the bytes of a small block that a client is storing.
pub(crate) type Upload = (HashKey, Vec<u8>);
/// The results of a commit's transfers, by node.
type Results = mpsc::UnboundedReceiver<(u8, Result<Epoch, PeerError>)>;

/// The copies of one commit. They continue after the commit has returned.
pub(super) struct Commit<D: Disk> {
    pub(super) replication: Rc<Replication<D>>,
    pub(super) replicas: ReplicaSet,
    pub(super) block: BlockRef,
    pub(super) lane: Lane,
    /// When the copies started. `None` while they wait for the uplink, which is not a stall.
    pub(super) departure: Cell<Option<Instant>>,
    results: mpsc::UnboundedSender<(u8, Result<Epoch, PeerError>)>,
    grace: GracePeriod,
}

impl<D: Disk> Commit<D> {
    fn start_copies(self: &Rc<Self>) {
        let chained = self.start_chain();
        for node in self.replicas.others() {
            if !chained.contains(&node) {
                tokio::task::spawn_local(self.clone().send_copy(node));
            }
        }
    }

    async fn send_copy(self: Rc<Self>, node: u8) {
        let name = self.replicas.name(node);
        let sent = self.replication.send(name, &self.block, self.lane).await;
        self.report(node, sent);
    }

    async fn retry_copy(self: Rc<Self>, node: u8) {
        tokio::time::sleep(RETRY_DELAY).await;
        // Closed if the quorum was reached in the meantime.
        if !self.results.is_closed() {
            self.send_copy(node).await;
        }
    }

    /// Reports the result of one copy.
    pub(super) fn report(&self, node: u8, sent: Result<Epoch, PeerError>) {
        self.grace.record_transfer(&self.queue(node), sent.is_ok());
        let _ = self.results.send((node, sent));
    }

    pub(super) fn queue(&self, node: u8) -> Rc<TransferQueue> {
        self.replication.transfer_queue(self.replicas.name(node))
    }
}

impl<D: Disk> Replication<D> {
    /// Keeps a verified block in memory until the result is dropped. Transfers that begin until then
    /// need not read and hash it again.
    pub(crate) fn keep_upload(
        &self,
        id: &BlockId,
        key: HashKey,
        bytes: Vec<u8>,
    ) -> Rc<OnceCell<Upload>> {
        let upload = self.uploads.get_or_insert(id);
        let _ = upload.set((key, bytes)); // a concurrent upload has the same bytes
        upload
    }

    /// Copies a block to its replicas. On success a majority has the block, and a durable marker
    /// records any copies that are still pending.
    ///
    /// The block is on this disk once `stored_here` succeeds. Until then it must be an
    /// [upload](Self::keep_upload), so that the disks of all nodes work at the same time.
    ///
    /// Fails with [`BlockError::TooFewCopies`] if too few nodes accept the block. Some may
    /// have stored it nevertheless.
    pub(crate) async fn replicate(
        self: &Rc<Self>,
        block: &BlockRef,
        lane: Lane,
        stored_here: impl Future<Output = Result<(), BlockError>>,
    ) -> Result<(), BlockError> {
        let Some(replicas) = self.replicas(&block.id) else {
            return stored_here.await;
        };
        let _queued = Charge::new(&self.uplink.commit_bytes, block.length as usize);
        let (results, mut finished) = mpsc::unbounded_channel();
        let commit = Rc::new(Commit {
            replication: self.clone(),
            replicas: replicas.clone(),
            block: *block,
            lane,
            results,
            grace: GracePeriod::default(),
            departure: Cell::new(Some(Instant::now())),
        });
        commit.start_copies();
        let start_time = Instant::now();
        // The other nodes may store the block nevertheless.
        stored_here.await.inspect_err(|_| self.request_audit())?;
        let own = replicas.own_node();
        let own = own.map(|own| (own, self.shared.epochs.current()));
        let mut holders: Holders = own.into_iter().collect();
        let mut retries = 0;
        let (mut failures, mut all_full) = (Vec::new(), true);
        let mut outstanding = BTreeSet::from_iter(replicas.others());
        let progress = |node: &u8| {
            let departure = commit.departure.get().unwrap_or_else(Instant::now);
            self.last_progress(replicas.name(*node), lane, departure)
        };
        while !replicas.has_quorum(&holders) {
            if outstanding.is_empty() {
                // If all disks are full, a retry cannot succeed before something is deleted.
                return Err(match all_full && !failures.is_empty() {
                    true => {
                        self.request_audit();
                        BlockError::Full
                    }
                    false => self.too_few_copies(&replicas, &holders, failures),
                });
            }
            let latest = || outstanding.iter().map(progress).max();
            match unless_stalled(REPLICATE_TIMEOUT, latest, finished.recv()).await {
                Some(Some((node, Ok(epoch)))) => {
                    outstanding.remove(&node);
                    holders.insert(node, epoch);
                }
                Some(Some((node, Err(PeerError::Unreachable(_)))))
                    if progress(&node).elapsed() < RETRY_PERIOD && retries < RETRIES_MAX =>
                {
                    retries += 1;
                    tokio::task::spawn_local(commit.clone().retry_copy(node));
                }
                Some(Some((node, Err(error)))) => {
                    outstanding.remove(&node);
                    all_full &= error == PeerError::Refused(BlockError::Full);
                    failures.push(format!("{}: {error}", replicas.name(node)));
                }
                Some(None) | None => {
                    failures.push(format!("timed out after {} s", REPLICATE_TIMEOUT.as_secs()));
                    return Err(self.too_few_copies(&replicas, &holders, failures));
                }
            }
        }
        let end = commit.grace.begin(start_time);
        self.collect_stragglers(&replicas, &mut holders, finished, end)
            .await;
        self.record_copies(block, &replicas, &holders).await
    }

    /// Adds the nodes that have stored their copies by now. Waits until `end` if all missing copies
    /// are likely to arrive by then.
    async fn collect_stragglers(
        &self,
        replicas: &ReplicaSet,
        holders: &mut Holders,
        mut results: Results,
        end: Instant,
    ) {
        loop {
            while let Ok((node, sent)) = results.try_recv() {
                holders.extend(sent.ok().map(|epoch| (node, epoch)));
            }
            let missing = replicas
                .others()
                .into_iter()
                .filter(|node| !holders.contains_key(node));
            let queues: Vec<_> = missing
                .map(|node| self.transfer_queue(replicas.name(node)))
                .collect();
            if queues.is_empty() || !queues.iter().all(|queue| is_worth_waiting_for(queue)) {
                return;
            }
            match tokio::time::timeout_at(end, results.recv()).await {
                Ok(Some((node, Ok(epoch)))) => holders.insert(node, epoch),
                Ok(_) => return,
                Err(_) => return queues.iter().for_each(|queue| queue.is_late.set(true)),
            };
        }
    }

    /// Remembers the epochs of a block that has a quorum, and marks its missing copies as pending.
    async fn record_copies(
        self: &Rc<Self>,
        block: &BlockRef,
        replicas: &ReplicaSet,
        holders: &Holders,
    ) -> Result<(), BlockError> {
        let is_everywhere = replicas
            .others()
            .iter()
            .all(|node| holders.contains_key(node));
        let epochs = holders.values().copied().collect();
        self.shared.pins.borrow_mut().set_confirmed(
            LocalId::from(block),
            replicas.version(),
            epochs,
        );
        if is_everywhere {
            if replicas.own_node().is_none() {
                let mut strays = self.strays.borrow_mut();
                strays.add(block.id, block.length);
                strays.confirm(block.id, replicas);
            }
            return Ok(());
        }
        let holders = holders.keys().map(|node| replicas.name(*node));
        self.mark_pending(block, holders).await
    }

    /// The error for a failed commit. Some nodes may have stored the block without a pending
    /// marker, so this requests an audit to reconcile them.
    fn too_few_copies(
        &self,
        replicas: &ReplicaSet,
        holders: &Holders,
        failures: Vec<String>,
    ) -> BlockError {
        self.request_audit();
        replicas.too_few_copies(holders, failures)
    }
}
