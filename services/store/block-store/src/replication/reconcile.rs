//! Reconciliation: compares blocks of this node with their other replicas, and sends the blocks
//! that those lack.

use super::transfers::Transfer;
use super::{Replication, file};
use crate::disk::Disk;
use crate::peers::PeerError;
use crate::pins::LocalId;
use futures_util::stream::{StreamExt, iter};
use protocol::block::{BlockError, BlockId, BlockRef, LIST_MAX};
use protocol::copies::NAMES_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// Concurrent transfers of one round. [`Replication::transfer_block`] limits their bytes.
const TRANSFERS_AT_A_TIME: usize = 16;

/// The blocks that a reconciliation has not copied to all replicas.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Remaining {
    /// Some replica still lacks these.
    pub(super) lacking: BTreeSet<BlockId>,
    /// Some replica lacks these, but no shard refers to them, so they were not sent.
    pub(super) unreferenced: BTreeSet<BlockId>,
}

/// Which of this node's blocks another node has.
struct PeerView<'a> {
    node: &'a str,
    /// Blocks that are being sent to it.
    transfers: Vec<(Transfer, BlockRef)>,
    has: BTreeSet<BlockId>,
    lacks: Vec<BlockRef>,
}

impl<D: Disk> Replication<D> {
    /// Compares these blocks with their other replicas, and sends the blocks that those lack.
    /// `here` finds a block on this disk; blocks that are gone are skipped. Blocks that no shard
    /// refers to are not sent.
    pub(super) async fn reconcile(
        &self,
        blocks: impl IntoIterator<Item = &BlockId>,
        here: impl Fn(&BlockId) -> Option<BlockRef>,
    ) -> Remaining {
        let mut of_nodes: BTreeMap<String, Vec<BlockId>> = BTreeMap::new();
        for id in blocks {
            let replicas = self.replicas(id);
            for (replicas, node) in replicas.iter().flat_map(|replicas| {
                replicas
                    .others()
                    .into_iter()
                    .map(move |node| (replicas, node))
            }) {
                of_nodes
                    .entry(replicas.name(node).to_owned())
                    .or_default()
                    .push(*id);
            }
        }
        let mut remaining = Remaining::default();
        let mut views = Vec::new();
        for (node, ids) in &of_nodes {
            for page in ids.chunks(NAMES_MAX) {
                match self.compare_with(node, page, &here).await {
                    Some(view) => views.push(view),
                    None => remaining.lacking.extend(page),
                }
            }
        }
        for id in of_nodes.values().flatten() {
            self.note_compared(id);
        }
        remaining.unreferenced = self.unreferenced_of(&views).await;
        for view in views {
            let sent = self.send_lacking(view, &remaining.unreferenced).await;
            remaining.lacking.extend(sent);
        }
        remaining
    }

    /// Asks a node which of these blocks it has; `None` if it does not answer. Blocks that are
    /// being sent to it are neither asked about nor sent again.
    async fn compare_with<'a>(
        &self,
        node: &'a str,
        page: &[BlockId],
        here: impl Fn(&BlockId) -> Option<BlockRef>,
    ) -> Option<PeerView<'a>> {
        let queue = self.transfer_queue(node);
        let mut transfers = Vec::new();
        let mut in_question = Vec::new();
        for id in page {
            let transfer = queue.transfers.get(id);
            match transfer.and_then(|transfer| Some((transfer, here(id)?))) {
                Some(transfer) => transfers.push(transfer),
                None => in_question.push(*id),
            }
        }
        let mut view = PeerView {
            node,
            transfers,
            has: BTreeSet::new(),
            lacks: Vec::new(),
        };
        if !in_question.is_empty() {
            let (lacking, _) = self.lacking_at(node, in_question.clone()).await.ok()?;
            for id in &in_question {
                self.note_holder(id, node, !lacking.contains(id));
            }
            view.has = in_question.into_iter().collect();
            view.has.retain(|id| !lacking.contains(id));
            view.lacks = lacking.iter().filter_map(here).collect();
        }
        Some(view)
    }

    /// Those of the missing blocks that no shard refers to. Pinned blocks are excluded, because a
    /// write is about to refer to them.
    async fn unreferenced_of(&self, views: &[PeerView<'_>]) -> BTreeSet<BlockId> {
        let is_elsewhere = |id: &BlockId| {
            let mut views = views.iter();
            views.any(|view| {
                view.has.contains(id) || view.transfers.iter().any(|(_, one)| one.id == *id)
            })
        };
        let lacking: BTreeMap<BlockId, BlockRef> = views
            .iter()
            .flat_map(|view| &view.lacks)
            .filter(|block| !self.shared.pins.borrow().is_pinned(LocalId::from(*block)))
            .map(|block| (block.id, *block))
            .collect();
        let lacking: Vec<BlockRef> = lacking.into_values().collect();
        let mut unreferenced = BTreeSet::new();
        for page in lacking.chunks(LIST_MAX) {
            let (shared, only_here) = page.iter().partition(|block| is_elsewhere(&block.id));
            let found = self.inquiries.unreferenced(shared, only_here).await;
            self.note_unreferenced(page, &found);
            unreferenced.extend(found);
        }
        unreferenced
    }

    /// Sends a node the referenced blocks that it is missing. Returns those that could not be sent.
    async fn send_lacking(
        &self,
        view: PeerView<'_>,
        unreferenced: &BTreeSet<BlockId>,
    ) -> Vec<BlockId> {
        let node = view.node;
        let transfers = view.transfers.into_iter();
        let transfers = transfers.map(|(transfer, block)| (Some(transfer), block));
        let lacks = view.lacks.into_iter();
        let lacks = lacks.filter(|block| !unreferenced.contains(&block.id));
        let sent =
            transfers
                .chain(lacks.map(|block| (None, block)))
                .map(|(transfer, block)| async move {
                    let sent = match transfer {
                        Some(transfer) => self.join_transfer(&transfer, node, &block).await,
                        // A repair, for which no write waits. A concurrent write of the same block
                        // sends it separately.
                        None => self.transfer_block(node, &block, true).await,
                    };
                    (block.id, sent)
                });
        let mut remaining = Vec::new();
        let mut sent = iter(sent).buffer_unordered(TRANSFERS_AT_A_TIME);
        while let Some((id, sent)) = sent.next().await {
            match sent {
                Ok(_) => {}
                // The block was removed meanwhile.
                Err(PeerError::Refused(BlockError::NoSuchBlock)) => {}
                Err(_) => remaining.push(id),
            }
        }
        remaining
    }

    /// The block, if it is on this disk and found by its id.
    pub(super) fn file_here(&self, id: &BlockId) -> Option<BlockRef> {
        let length = self.files.length(id).ok()?;
        length.map(|length| file(*id, length))
    }
}
