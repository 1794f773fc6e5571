//! Confirms to metadata, before a write, that enough nodes have the write's blocks, and in which
//! epochs of their stores.
//!
//! An answer with an epoch means: in this epoch the block was on that node's disk, and no sweep had
//! marked it. This protects the block from every sweep of that node:
//!
//! 1. A sweep that marked the block before the answer does not remove it, because the answer has
//!    removed the mark.
//! 2. A sweep that marks the block after the answer has a later epoch, so the shards can tell that
//!    the write's confirmation is too old for it.

use super::{Holders, ReplicaSet, Replication};
use crate::disk::Disk;
use crate::peers::PeerError;
use crate::pins::LocalId;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, Epoch, PUT_BACK};
use protocol::copies::NAMES_MAX;
use protocol::placement::Placement;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// How long a write waits until enough nodes have confirmed or stored its blocks.
const CONFIRM_WITHIN: Duration = Duration::from_secs(45);

/// A block that is being confirmed, and the nodes that have it.
struct Candidate {
    block: BlockRef,
    replicas: ReplicaSet,
    holders: Holders,
}

impl<D: Disk> Replication<D> {
    /// See [`protocol::block::BlockCall::Confirm`].
    pub(crate) async fn confirm(
        &self,
        blocks: Vec<BlockRef>,
        again: Option<Vec<Epoch>>,
    ) -> Result<Vec<Epoch>, BlockError> {
        self.is_clustered()?;
        let Some(placement) = self.placement() else {
            let why = "this node shares no blocks with others";
            return Err(BlockError::Refused(why.into()));
        };
        let mut witness = Vec::new();
        let mut unknown = Vec::new();
        for block in blocks {
            match self.shared.pins.borrow().confirmed(LocalId::from(&block)) {
                // The block is pinned on this node, so it is here and unmarked in the present
                // epoch, too.
                Some(seen) if again.is_none() => {
                    witness.extend(seen.iter().map(|epoch| self.later(*epoch)));
                }
                _ => unknown.push(block),
            }
        }
        if !unknown.is_empty() {
            let begun = again.unwrap_or_default();
            witness.extend(self.ask_all(&placement, unknown, &begun).await?);
        }
        Ok(Epoch::earliest(witness))
    }

    fn later(&self, epoch: Epoch) -> Epoch {
        let now = self.shared.epochs.now();
        if epoch.store == now.store { now } else { epoch }
    }

    /// Asks the replicas until enough of them have each block. A node that is missing a block gets
    /// it from here.
    ///
    /// Uses one placement throughout, even if it is replaced meanwhile, because node numbers are
    /// valid within one placement only.
    async fn ask_all(
        &self,
        placement: &Rc<Placement>,
        blocks: Vec<BlockRef>,
        begun: &[Epoch],
    ) -> Result<Vec<Epoch>, BlockError> {
        let mut candidates: BTreeMap<BlockId, Candidate> = BTreeMap::new();
        let rolled_back = self.rolled_back("this node", self.shared.epochs.now(), begun);
        for block in blocks {
            let replicas = ReplicaSet::of(placement.clone(), block.id.partition());
            let mut holders = Holders::new();
            if let Some(own) = replicas.own_node()
                && rolled_back.is_none()
                && self.is_here(&block).await?
            {
                // No other task runs between the check, this removal of the mark, and the reading
                // of the epoch. So the block is here and unmarked in that epoch.
                self.shared
                    .pins
                    .borrow_mut()
                    .unmark(LocalId::File(block.id));
                holders.insert(own, self.shared.epochs.now());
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
        let asking = self.ask_nodes(&mut candidates, begun);
        let refused = tokio::time::timeout(CONFIRM_WITHIN, asking).await;
        let mut refused = refused.unwrap_or_else(|_| {
            let why = format!("no other node within {} s", CONFIRM_WITHIN.as_secs());
            vec![why]
        });
        refused.extend(rolled_back);
        for one in candidates.values() {
            if !one.replicas.has_quorum(&one.holders) {
                return Err(match refused.is_empty() {
                    true => BlockError::NoSuchBlock,
                    false => one.replicas.too_few_copies(&one.holders, refused),
                });
            }
        }
        for one in candidates.values() {
            // A packed record was confirmed as a file, which the record's pin does not protect.
            if one.block.place == BlockLocation::File {
                let mut pins = self.shared.pins.borrow_mut();
                let seen = one.holders.values().copied().collect();
                pins.set_confirmed(LocalId::from(&one.block), seen);
            }
        }
        let seen = candidates
            .into_values()
            .flat_map(|one| one.holders.into_values());
        Ok(seen.collect())
    }

    /// Asks all nodes concurrently, and stops as soon as there are enough. Returns the errors of
    /// those that have failed.
    async fn ask_nodes(
        &self,
        candidates: &mut BTreeMap<BlockId, Candidate>,
        begun: &[Epoch],
    ) -> Vec<String> {
        let mut of_nodes: BTreeMap<String, (u8, Vec<BlockRef>)> = BTreeMap::new();
        for one in candidates.values() {
            for node in one.replicas.others() {
                let name = one.replicas.name(node).to_owned();
                let (_, blocks) = of_nodes.entry(name).or_insert((node, Vec::new()));
                blocks.push(one.block);
            }
        }
        let asking = of_nodes.iter().flat_map(|(name, (node, blocks))| {
            let pages = blocks.chunks(NAMES_MAX);
            pages.map(move |page| async move { (name, *node, self.ask_node(name, page).await) })
        });
        let mut answers: FuturesUnordered<_> = asking.collect();
        let mut refused = Vec::new();
        while candidates
            .values()
            .any(|one| !one.replicas.has_quorum(&one.holders))
        {
            match answers.next().await {
                None => break,
                Some((name, _, Err(error))) => refused.push(format!("{name} {error}")),
                Some((name, node, Ok((there, epoch)))) => {
                    if let Some(why) = self.rolled_back(name, epoch, begun) {
                        refused.push(why);
                        continue;
                    }
                    for id in there {
                        if let Some(one) = candidates.get_mut(&id) {
                            one.holders.insert(node, epoch);
                        }
                    }
                }
            }
        }
        refused
    }

    /// The reason not to count a store that is in epoch `now`: one of the epochs `begun` of the
    /// same store is later, so its disk was replaced by an earlier copy. `None` if the store
    /// counts.
    fn rolled_back(&self, node: &str, now: Epoch, begun: &[Epoch]) -> Option<String> {
        let is_later = |one: &Epoch| one.store == now.store && one.number > now.number;
        begun.iter().any(is_later).then(|| {
            let why = format!("{node}: {PUT_BACK}");
            if self.rolled_back_stores.borrow_mut().insert(now.store) {
                runtime::error!("{why}. Its copies do not count for writes");
            }
            why
        })
    }

    /// Asks a node which of these blocks it has, and sends it those that it is missing and this
    /// node has. Returns the ids, and the epoch of the answer.
    async fn ask_node(
        &self,
        node: &str,
        blocks: &[BlockRef],
    ) -> Result<(Vec<BlockId>, Epoch), PeerError> {
        let names = blocks.iter().map(|block| block.id).collect();
        let (lacking, epoch) = self.lacking_at(node, names).await?;
        let mut there = Vec::new();
        for block in blocks {
            if lacking.contains(&block.id) {
                match self.send(node, block).await {
                    Ok(_) => {}
                    Err(PeerError::Refused(BlockError::NoSuchBlock)) => continue,
                    Err(error) => return Err(error),
                }
            }
            there.push(block.id);
        }
        Ok((there, epoch))
    }

    /// Whether the block is on this disk. A record from before the node joined the cluster is
    /// stored again by its id, so that it is treated as on the other nodes.
    async fn is_here(&self, block: &BlockRef) -> Result<bool, BlockError> {
        let is_file = self.has(&block.id)?;
        if is_file || block.place == BlockLocation::File {
            return Ok(is_file);
        }
        match self.read_whole(block).await {
            Ok((key, bytes)) => self.keep(&block.id, key, bytes).await.map(|_| true),
            Err(BlockError::NoSuchBlock | BlockError::Damaged) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
