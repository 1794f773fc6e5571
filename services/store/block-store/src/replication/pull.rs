//! Repairs in which the receiver chooses the source.
//!
//! Every node that has a block notices that a replica is missing it. They all ask that replica to
//! fetch it. The replica fetches it once, from the nearest node that has it.

use super::Replication;
use super::lanes::{Budget, Lane};
use super::transfers::{SEND_TIMEOUT, unexpected_response};
use crate::disk::Disk;
use crate::peers::PeerError;
use crate::pins::LocalId;
use crate::volume_reserve::Claim;
use protocol::block::{BlockError, BlockId, BlockRef, Epoch, HashKey};
use protocol::copies::{CopyAnswer, CopyCall};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A [`CopyCall::Fetch`] is answered within this time, even if the block is still in transit.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long a node repeats a [`CopyCall::Fetch`]. The next audit asks again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// A request counts as at least this many bytes, so that the requests for small blocks leave room
/// for other calls on the connection.
const REQUEST_BYTES_MIN: u32 = 256 << 10;
/// The maximum number of blocks that are being fetched or are queued for fetching.
const PULLS_MAX: usize = 4_096;

type Outcome = Option<Result<(), BlockError>>;

/// The blocks that this node is fetching at the request of others.
#[derive(Default)]
pub(super) struct Pulls {
    outcomes: RefCell<BTreeMap<BlockId, watch::Receiver<Outcome>>>,
    budget: Budget<4>,
}

impl<D: Disk> Replication<D> {
    /// Repairs a node's missing copy. Sends the block only if the node cannot fetch it.
    pub(super) async fn repair_copy(
        &self,
        node: &str,
        block: &BlockRef,
    ) -> Result<Epoch, PeerError> {
        if self.supports_parts(node) {
            match self.request_pull(node, block).await {
                Err(PeerError::Refused(BlockError::NoSuchBlock)) => {}
                result => return result,
            }
        }
        self.transfer_block(node, block, Lane::Repair).await
    }

    async fn request_pull(&self, node: &str, block: &BlockRef) -> Result<Epoch, PeerError> {
        let queue = self.transfer_queue(node);
        let requests = &queue.pull_requests;
        let _room = requests.admit(block.length.max(REQUEST_BYTES_MIN)).await;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while Instant::now() < deadline {
            let call = CopyCall::Fetch { block: *block };
            match self.call_peer(node, call, SEND_TIMEOUT).await? {
                CopyAnswer::Fetching => {}
                CopyAnswer::Kept(epoch) => {
                    queue.last_accepted.set(Some(Instant::now()));
                    self.record_holder(&block.id, node, Some(epoch));
                    return Ok(epoch);
                }
                _ => return Err(unexpected_response()),
            }
        }
        let reason = "timed out fetching a block";
        Err(PeerError::Unreachable(reason.into()))
    }

    /// See [`CopyCall::Fetch`].
    pub(super) async fn answer_fetch(
        self: &Rc<Self>,
        block: BlockRef,
    ) -> Result<CopyAnswer, BlockError> {
        if !self.has_block(&block.id)? {
            let mut outcome = self.start_pull(block)?;
            let ended = outcome.wait_for(Option::is_some);
            match tokio::time::timeout(ANSWER_DELAY_MAX, ended).await {
                Ok(Ok(outcome)) => outcome.clone().transpose()?,
                _ => return Ok(CopyAnswer::Fetching),
            };
        }
        if !self.has_block(&block.id)? {
            return Err(BlockError::NoSuchBlock);
        }
        // The other node relies on this response, so no sweep in progress may remove the block.
        let local_id = LocalId::ById(block.id);
        self.shared.pins.borrow_mut().unmark(local_id);
        Ok(CopyAnswer::Kept(self.shared.epochs.current()))
    }

    /// Starts to fetch a block, unless that is in progress.
    fn start_pull(
        self: &Rc<Self>,
        block: BlockRef,
    ) -> Result<watch::Receiver<Outcome>, BlockError> {
        let mut outcomes = self.pulls.outcomes.borrow_mut();
        if let Some(outcome) = outcomes.get(&block.id) {
            return Ok(outcome.clone());
        }
        if outcomes.len() >= PULLS_MAX {
            return Err(BlockError::Refused("too many repairs in progress".into()));
        }
        let (report, outcome) = watch::channel(None);
        outcomes.insert(block.id, outcome.clone());
        let replication = self.clone();
        tokio::task::spawn_local(async move {
            let result = replication.pull(&block).await;
            replication.pulls.outcomes.borrow_mut().remove(&block.id);
            report.send_replace(Some(result));
        });
        Ok(outcome)
    }

    /// Asks the replicas one at a time. A hedged request would send the block twice.
    async fn pull(&self, block: &BlockRef) -> Result<(), BlockError> {
        let _room = self.pulls.budget.admit(block.length).await;
        if self.has_block(&block.id)? {
            return Ok(());
        }
        self.check_tombstone(&block.id, block.length)?;
        if !self.has_space_for(block.length as usize)? {
            return Err(BlockError::Full);
        }
        let replicas = self.replicas(&block.id).ok_or(BlockError::NoSuchBlock)?;
        let nodes = self.nodes_by_distance(&replicas, &block.id).into_iter();
        for node in nodes.take(replicas.others().len()) {
            let name = replicas.name(node);
            // A node running an earlier release would ignore its zone's rate limit and saturate its
            // uplink.
            if !self.supports_parts(name) || self.transfer_queue(name).is_unreachable.get() {
                continue;
            }
            let check_reserve = |key| {
                self.shared
                    .check_reserve(Claim::Repair, key, block.length as usize)
            };
            if check_reserve(None).is_err() {
                let Some(key) = self.fetch_key(name, block).await else {
                    continue;
                };
                check_reserve(Some(key))?;
            }
            if let Ok((key, bytes)) = self.fetch_from(name, block, Lane::Repair).await {
                return self
                    .store_copy(block.id, key, bytes.into(), true)
                    .await
                    .map(drop);
            }
        }
        Err(BlockError::NoSuchBlock)
    }

    /// Asks for the key of a block, which shows whether it belongs to a volume.
    pub(super) async fn fetch_key(&self, node: &str, block: &BlockRef) -> Option<HashKey> {
        let call = CopyCall::GetPart {
            block: *block,
            offset: 0,
            length: 0,
            repair: false,
        };
        match self.call_peer(node, call, SEND_TIMEOUT).await {
            Ok(CopyAnswer::Part { key, .. }) => Some(key),
            _ => None,
        }
    }
}
