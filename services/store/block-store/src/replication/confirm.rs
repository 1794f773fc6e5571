//! Confirms to metadata, before a write, that a quorum has the write's blocks, and reports the
//! store epochs of those confirmations.
//!
//! A response with an epoch means: in this epoch the block was on that node's disk, and no sweep
//! had marked it. This protects the block from every sweep of that node:
//!
//! 1. A sweep that marked the block before the response does not remove it, because the response
//!    has removed the mark.
//! 2. A sweep that marks the block after the response has a later epoch, so the shards can tell
//!    that the write's confirmation is too old for it.

use super::transfers::unless_stalled;
use super::{Holders, Lane, ReplicaSet, Replication};
use crate::disk::Disk;
use crate::peers::PeerError;
use crate::pins::LocalId;
use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, Epoch, ROLLBACK_MESSAGE};
use protocol::copies::IDS_MAX;
use protocol::placement::Placement;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a write waits for nodes to confirm or store its blocks without any transfer progress.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(45);

/// A block that is being confirmed, and the nodes that have it.
struct Candidate {
    block: BlockRef,
    replicas: ReplicaSet,
    holders: Holders,
}

impl<D: Disk> Replication<D> {
    /// See [`protocol::block::BlockCall::Confirm`].
    pub(crate) async fn confirm(
        self: &Rc<Self>,
        blocks: Vec<BlockRef>,
        recheck: Option<Vec<Epoch>>,
    ) -> Result<Vec<Epoch>, BlockError> {
        self.is_clustered()?;
        let Some(placement) = self.placement() else {
            let reason = "this node is not in a cluster";
            return Err(BlockError::Refused(reason.into()));
        };
        let mut confirmed_epochs = Vec::new();
        let (mut unconfirmed, mut has_moved) = (Vec::new(), false);
        for block in blocks {
            match self.shared.pins.borrow_mut().witness(LocalId::from(&block)) {
                // A move does not copy a block that no shard refers to yet.
                Some((version, _)) if version != placement.version => {
                    has_moved = true;
                    unconfirmed.push(block);
                }
                // The block is pinned on this node, so it is here and unmarked in the current
                // epoch, too.
                Some((_, epochs)) if recheck.is_none() => {
                    confirmed_epochs.extend(epochs.iter().map(|epoch| self.refresh_epoch(*epoch)));
                }
                _ => unconfirmed.push(block),
            }
        }
        if !unconfirmed.is_empty() {
            let sweep_epochs = recheck.as_deref().unwrap_or_default();
            let confirmed = self
                .collect_confirmations(&placement, unconfirmed, sweep_epochs)
                .await?;
            if recheck.is_some() || has_moved {
                self.mark_unconfirmed_copies(&confirmed).await?;
            }
            let holders = confirmed.into_iter().map(|one| one.holders);
            confirmed_epochs.extend(holders.flat_map(Holders::into_values));
        }
        Ok(Epoch::earliest(confirmed_epochs))
    }

    /// A sweep or a move has overlapped the write, so the replicas that have not confirmed the
    /// blocks may lack them. Those copies are pending again.
    async fn mark_unconfirmed_copies(
        self: &Rc<Self>,
        candidates: &[Candidate],
    ) -> Result<(), BlockError> {
        let incomplete = candidates.iter().filter(|one| {
            let others = one.replicas.others();
            // A full node has neither a copy to send nor space for a marker.
            let is_delegated = self
                .shared
                .pins
                .borrow()
                .delegated()
                .contains(&LocalId::from(&one.block));
            others.iter().any(|node| !one.holders.contains_key(node))
                && !(is_delegated && self.has_block(&one.block.id) == Ok(false))
        });
        let marks = incomplete.map(|one| {
            let holders = one.holders.keys().map(|node| one.replicas.name(*node));
            self.mark_pending(&one.block, holders)
        });
        try_join_all(marks).await.map(drop)
    }

    fn refresh_epoch(&self, epoch: Epoch) -> Epoch {
        let now = self.shared.epochs.current();
        if epoch.store == now.store { now } else { epoch }
    }

    /// Asks the replicas until enough of them have each block. Sends the block to any replica that
    /// is missing it.
    ///
    /// Uses one placement throughout, even if it is replaced meanwhile, because node numbers are
    /// valid within one placement only.
    async fn collect_confirmations(
        &self,
        placement: &Rc<Placement>,
        blocks: Vec<BlockRef>,
        sweep_epochs: &[Epoch],
    ) -> Result<Vec<Candidate>, BlockError> {
        let mut candidates: BTreeMap<BlockId, Candidate> = BTreeMap::new();
        let rollback =
            self.detect_rollback("this node", self.shared.epochs.current(), sweep_epochs);
        for block in blocks {
            let replicas = ReplicaSet::new(placement.clone(), block.id.partition());
            let mut holders = Holders::new();
            if let Some(own) = replicas.own_node()
                && rollback.is_none()
                && self.ensure_local(&block).await?
            {
                // No other task runs between checking, unmarking and reading the epoch. So the
                // block is here and unmarked in that epoch.
                self.shared
                    .pins
                    .borrow_mut()
                    .unmark(LocalId::ById(block.id));
                holders.insert(own, self.shared.epochs.current());
            }
            candidates.insert(
                block.id,
                Candidate {
                    block,
                    replicas,
                    holders,
                },
            );
        }
        let requests = self.confirm_with_nodes(&mut candidates, sweep_epochs);
        let start = Instant::now();
        let latest = || {
            let nodes = placement.nodes.iter().map(|node| &node.name);
            let lanes = nodes.flat_map(|node| Lane::CLIENTS.map(|lane| (node, lane)));
            lanes
                .map(|(node, lane)| self.last_progress(node, lane, start))
                .max()
        };
        let failures = unless_stalled(CONFIRM_TIMEOUT, latest, requests).await;
        let mut failures = failures.unwrap_or_else(|| {
            let reason = format!("timed out after {} s", CONFIRM_TIMEOUT.as_secs());
            vec![reason]
        });
        failures.extend(rollback);
        for candidate in candidates.values() {
            if !candidate.replicas.has_quorum(&candidate.holders) {
                return Err(match failures.is_empty() {
                    true => BlockError::NoSuchBlock,
                    false => candidate
                        .replicas
                        .too_few_copies(&candidate.holders, failures),
                });
            }
        }
        for candidate in candidates.values() {
            // A packed record was confirmed as a file, which the record's pin does not protect.
            if candidate.block.place == BlockLocation::File {
                let mut pins = self.shared.pins.borrow_mut();
                let epochs = candidate.holders.values().copied().collect();
                pins.set_confirmed(LocalId::from(&candidate.block), placement.version, epochs);
            }
        }
        Ok(candidates.into_values().collect())
    }

    /// Queries all nodes concurrently, and stops once every block has a quorum. Returns the errors
    /// of the nodes that failed.
    async fn confirm_with_nodes(
        &self,
        candidates: &mut BTreeMap<BlockId, Candidate>,
        sweep_epochs: &[Epoch],
    ) -> Vec<String> {
        let mut blocks_by_node: BTreeMap<String, (u8, Vec<BlockRef>)> = BTreeMap::new();
        for candidate in candidates.values() {
            for node in candidate.replicas.others() {
                let name = candidate.replicas.name(node).to_owned();
                let (_, blocks) = blocks_by_node.entry(name).or_insert((node, Vec::new()));
                blocks.push(candidate.block);
            }
        }
        let requests = blocks_by_node.iter().flat_map(|(name, (node, blocks))| {
            let pages = blocks.chunks(IDS_MAX);
            pages.map(
                move |page| async move { (name, *node, self.confirm_with_node(name, page).await) },
            )
        });
        let mut answers: FuturesUnordered<_> = requests.collect();
        let mut failures = Vec::new();
        while candidates
            .values()
            .any(|candidate| !candidate.replicas.has_quorum(&candidate.holders))
        {
            match answers.next().await {
                None => break,
                Some((name, _, Err(error))) => failures.push(format!("{name}: {error}")),
                Some((name, node, Ok((present, epoch)))) => {
                    if let Some(reason) = self.detect_rollback(name, epoch, sweep_epochs) {
                        failures.push(reason);
                        continue;
                    }
                    for id in present {
                        if let Some(candidate) = candidates.get_mut(&id) {
                            candidate.holders.insert(node, epoch);
                        }
                    }
                }
            }
        }
        failures
    }

    /// Returns an error message if the store in epoch `current` was rolled back, that is, if
    /// `sweep_epochs` has a later epoch of the same store. Its copies then do not count toward the
    /// quorum.
    fn detect_rollback(
        &self,
        node: &str,
        current: Epoch,
        sweep_epochs: &[Epoch],
    ) -> Option<String> {
        let is_later =
            |sweep: &Epoch| sweep.store == current.store && sweep.number > current.number;
        sweep_epochs.iter().any(is_later).then(|| {
            let reason = format!("{node}: {ROLLBACK_MESSAGE}");
            if self.rolled_back_stores.borrow_mut().insert(current.store) {
                runtime::error!("{reason}; its copies do not count towards the write quorum");
            }
            reason
        })
    }

    /// Asks a node which of these blocks it has, and sends it any missing ones that this node has.
    /// Returns the ids, and the epoch of the response.
    async fn confirm_with_node(
        &self,
        node: &str,
        blocks: &[BlockRef],
    ) -> Result<(Vec<BlockId>, Epoch), PeerError> {
        let ids = blocks.iter().map(|block| block.id).collect();
        let (missing, epoch) = self.query_missing(node, ids).await?;
        let mut present = Vec::new();
        for block in blocks {
            if missing.contains(&block.id) {
                match self.send(node, block, Lane::of(block.length, false)).await {
                    Ok(_) => {}
                    Err(PeerError::Refused(BlockError::NoSuchBlock)) => continue,
                    Err(error) => return Err(error),
                }
            }
            present.push(block.id);
        }
        Ok((present, epoch))
    }

    /// Whether the block is on this disk. A record from before the node joined the cluster is
    /// stored again by its id, to match the other nodes.
    async fn ensure_local(&self, block: &BlockRef) -> Result<bool, BlockError> {
        let is_file = self.has_block(&block.id)?;
        if is_file || block.place == BlockLocation::File {
            return Ok(is_file);
        }
        match self.read_block(block).await {
            Ok((key, bytes)) => self
                .store_verified(&block.id, key, bytes.into())
                .await
                .map(|_| true),
            Err(BlockError::NoSuchBlock | BlockError::Damaged) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
