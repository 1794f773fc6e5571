//! Reconciliation: compares this node's blocks with their other replicas, and sends any missing
//! blocks.

use super::transfers::Transfer;
use super::{Lane, Replication, block_ref};
use crate::disk::Disk;
use crate::peers::PeerError;
use crate::pins::LocalId;
use futures_util::stream::{StreamExt, iter};
use protocol::block::{BlockError, BlockId, BlockRef, LIST_MAX};
use protocol::copies::IDS_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of concurrent transfers per round. [`Replication::repair_copy`] limits
/// their bytes.
const CONCURRENT_TRANSFERS_MAX: usize = 16;

/// The blocks that a reconciliation has not copied to all replicas.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Remaining {
    /// Still missing on some replica.
    pub(super) missing: BTreeSet<BlockId>,
    /// Missing on some replica, but no shard refers to them, so they were not sent.
    pub(super) unreferenced: BTreeSet<BlockId>,
    /// The replicas that may lack a block of `missing`.
    pub(super) nodes: BTreeSet<String>,
}

impl Remaining {
    fn add_missing(&mut self, node: &str, ids: &[BlockId]) {
        if !ids.is_empty() {
            self.missing.extend(ids);
            self.nodes.insert(node.to_owned());
        }
    }
}

/// Which of this node's blocks another node has.
struct PeerView<'a> {
    node: &'a str,
    /// Blocks that are being sent to it.
    transfers: Vec<(Transfer, BlockRef)>,
    present: BTreeSet<BlockId>,
    absent: Vec<BlockRef>,
}

impl<D: Disk> Replication<D> {
    /// Compares these blocks with their other replicas, and sends any missing blocks.
    /// `find_local` finds a block on this disk; blocks that are gone are skipped. Blocks that no
    /// shard refers to are not sent.
    pub(super) async fn reconcile(
        &self,
        blocks: impl IntoIterator<Item = &BlockId>,
        find_local: impl Fn(&BlockId) -> Result<Option<BlockRef>, BlockError>,
    ) -> Remaining {
        let blocks_by_node = self.group_by_replica(blocks);
        let mut remaining = Remaining::default();
        let mut views = Vec::new();
        let mut unconfirmed = BTreeSet::<&BlockId>::new();
        for (node, ids) in &blocks_by_node {
            for page in ids.chunks(IDS_MAX) {
                let view = self.compare_with(node, page, &find_local).await;
                let is_there = |id| view.as_ref().is_some_and(|view| view.present.contains(id));
                unconfirmed.extend(page.iter().filter(|id| !is_there(*id)));
                match view {
                    Some(view) => views.push(view),
                    None => remaining.add_missing(node, page),
                }
            }
        }
        for id in blocks_by_node.values().flatten() {
            self.record_compared(id);
            if !unconfirmed.contains(id) {
                // Garbage that all replicas have must count on all, or their tallies would differ.
                self.shared.tallies.exclude(id, false);
            }
        }
        remaining.unreferenced = self.find_unreferenced(&views).await;
        for view in views {
            let node = view.node;
            let unsent = self.send_missing(view, &remaining.unreferenced).await;
            remaining.add_missing(node, &unsent);
        }
        remaining
    }

    /// Asks a node which of these blocks it has; `None` if it is not available, or if
    /// `find_local` fails. Blocks that are being sent to it are neither asked about nor sent again.
    async fn compare_with<'a>(
        &self,
        node: &'a str,
        page: &[BlockId],
        find_local: impl Fn(&BlockId) -> Result<Option<BlockRef>, BlockError>,
    ) -> Option<PeerView<'a>> {
        if !self.is_available(node) {
            return None;
        }
        let queue = self.transfer_queue(node);
        let mut transfers = Vec::new();
        let mut to_query = Vec::new();
        for id in page {
            let transfer = queue.transfers.get(id);
            match transfer.and_then(|transfer| Some((transfer, find_local(id).ok()??))) {
                Some(transfer) => transfers.push(transfer),
                None => to_query.push(*id),
            }
        }
        let mut view = PeerView {
            node,
            transfers,
            present: BTreeSet::new(),
            absent: Vec::new(),
        };
        if !to_query.is_empty() {
            let (missing, epoch) = self.query_missing(node, to_query.clone()).await.ok()?;
            for id in &to_query {
                self.record_holder(id, node, (!missing.contains(id)).then_some(epoch));
            }
            view.present = to_query.into_iter().collect();
            view.present.retain(|id| !missing.contains(id));
            for id in &missing {
                view.absent.extend(find_local(id).ok()?);
            }
        }
        Some(view)
    }

    /// Returns the missing blocks that no shard refers to. Blocks that are pinned here or by a full
    /// node are excluded, because a write is about to refer to them.
    async fn find_unreferenced(&self, views: &[PeerView<'_>]) -> BTreeSet<BlockId> {
        let is_elsewhere = |id: &BlockId| {
            let mut views = views.iter();
            views.any(|view| {
                view.present.contains(id) || view.transfers.iter().any(|(_, block)| block.id == *id)
            })
        };
        let missing: BTreeMap<BlockId, BlockRef> = views
            .iter()
            .flat_map(|view| &view.absent)
            .filter(|block| !self.shared.pins.borrow().is_pinned(LocalId::from(*block)))
            .map(|block| (block.id, *block))
            .collect();
        let missing: Vec<BlockRef> = missing.into_values().collect();
        let mut unreferenced = BTreeSet::new();
        for page in missing.chunks(LIST_MAX) {
            // Before the inquiry, because a write releases its pins once a shard refers to them.
            let pinned = self.find_remote_pins(page).await;
            let unpinned = page.iter().filter(|block| !pinned.contains(&block.id));
            let (shared, local_only) = unpinned.partition(|block| is_elsewhere(&block.id));
            let found = self.inquiries.unreferenced(shared, local_only).await;
            self.record_unreferenced(page, &found);
            for block in page.iter().filter(|block| found.contains(&block.id)) {
                self.shared.unchecked.add(block);
            }
            unreferenced.extend(found);
        }
        unreferenced
    }

    /// Sends a node the referenced blocks that it is missing. Returns those that could not be sent.
    async fn send_missing(
        &self,
        view: PeerView<'_>,
        unreferenced: &BTreeSet<BlockId>,
    ) -> Vec<BlockId> {
        let node = view.node;
        let transfers = view.transfers.into_iter();
        let transfers = transfers.map(|(transfer, block)| (Some(transfer), block));
        let absent = view.absent.into_iter();
        let absent = absent.filter(|block| !unreferenced.contains(&block.id));
        let sent = transfers.chain(absent.map(|block| (None, block))).map(
            |(transfer, block)| async move {
                let sent = match transfer {
                    Some(transfer) => {
                        let lane = Lane::of(block.length, false);
                        self.join_transfer(&transfer, node, &block, lane).await
                    }
                    // This is a repair, so no write waits for it. A concurrent write of the same
                    // block sends it separately.
                    None => self.repair_copy(node, &block).await,
                };
                (block.id, sent)
            },
        );
        let mut remaining = Vec::new();
        let mut sent = iter(sent).buffer_unordered(CONCURRENT_TRANSFERS_MAX);
        while let Some((id, sent)) = sent.next().await {
            match sent {
                Ok(_) => {}
                // The block was removed meanwhile.
                Err(PeerError::Refused(BlockError::NoSuchBlock)) => {}
                Err(PeerError::Refused(BlockError::Full)) => {
                    self.record_full(node);
                    remaining.push(id);
                }
                Err(_) => remaining.push(id),
            }
        }
        remaining
    }

    /// The block, if it is on this disk and addressed by id.
    pub(super) fn local_block(&self, id: &BlockId) -> Result<Option<BlockRef>, BlockError> {
        let length = self.files.length(id)?;
        Ok(length.map(|length| block_ref(*id, length)))
    }
}
