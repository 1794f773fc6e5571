//! Tracks which nodes hold each under-replicated block, and builds the backlog report. `status`
//! uses the report to compute what the loss of a zone would cost.

use super::{ReplicaSet, Replication};
use crate::disk::Disk;
use crate::pins::LocalId;
use protocol::backlog::{Amount, HOLDER_SETS_MAX, OwedCopies, StoreBacklog};
use protocol::block::{BlockError, BlockId, Epoch};
use protocol::placement::{PARTITIONS, Placement};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// A set of nodes: bit N stands for node N in the placement.
pub(super) type NodeSet = u64;

/// The state of a block with pending copies.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PendingBlock {
    /// The nodes that have it.
    pub(super) holders: NodeSet,
    /// The nodes that received it while its write was being committed. Nothing waits for them, but
    /// a sweep may have removed their copies, so they become holders only by a later comparison.
    unverified: NodeSet,
    /// The block's length in bytes; 0 for a loaded or restored marker that has not been compared
    /// yet.
    length: u32,
    /// When the block was acknowledged, in seconds since startup plus one; 0 means before startup.
    written_s: u32,
}

impl PendingBlock {
    /// A block that is acknowledged `uptime` after startup.
    pub(super) fn new(length: u32, holders: NodeSet, uptime: Duration) -> Self {
        let written_s = u32::try_from(uptime.as_secs() + 1).unwrap_or(u32::MAX);
        Self {
            holders,
            unverified: 0,
            length,
            written_s,
        }
    }

    pub(super) fn known_holders(self) -> Option<NodeSet> {
        (self.length > 0).then_some(self.holders)
    }

    pub(super) fn total(self) -> Total {
        Total {
            blocks: 1,
            bytes: self.length.into(),
            written_s: self.written_s,
        }
    }
}

/// The count and size of pending blocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Total {
    pub(super) blocks: u64,
    pub(super) bytes: u64,
    /// The earliest [`PendingBlock::written_s`].
    pub(super) written_s: u32,
}

impl Total {
    pub(super) fn add(&mut self, other: Self) {
        if self.blocks == 0 || other.written_s < self.written_s {
            self.written_s = other.written_s;
        }
        self.blocks = self.blocks.saturating_add(other.blocks);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    /// Reduces the total to at most `blocks` blocks of the same average size.
    fn limited_to(self, blocks: u64) -> Self {
        match blocks < self.blocks {
            true => Self {
                blocks,
                bytes: self.bytes / self.blocks * blocks,
                ..self
            },
            false => self,
        }
    }

    fn amount(self, uptime: Duration) -> Amount {
        let written = Duration::from_secs(self.written_s.saturating_sub(1).into());
        Amount {
            blocks: self.blocks,
            bytes: self.bytes,
            age_ms: milliseconds(uptime.saturating_sub(written)),
            predates_start: self.written_s == 0,
        }
    }
}

/// The other replicas of each partition.
pub(super) struct OtherReplicas(Vec<NodeSet>);

impl OtherReplicas {
    pub(super) fn new(placement: &Rc<Placement>) -> Self {
        let others = |partition| node_set(ReplicaSet::new(placement.clone(), partition).others());
        Self((0..=u8::MAX).map(others).collect())
    }

    /// The replicas that are not known to be among the holders of a block.
    pub(super) fn missing(&self, partition: u8, holders: Option<NodeSet>) -> NodeSet {
        self.0.get(usize::from(partition)).unwrap_or(&0) & !holders.unwrap_or(0)
    }
}

impl<D: Disk> Replication<D> {
    /// Records the epoch in which a node has a block, or `None` if the block is missing there.
    pub(super) fn record_holder(&self, id: &BlockId, node: &str, epoch: Option<Epoch>) {
        let mut pins = self.shared.pins.borrow_mut();
        let is_protected = epoch.map(|epoch| pins.add_confirmed(LocalId::ById(*id), epoch));
        let mut blocks = self.pending.blocks.borrow_mut();
        if let (Some(block), Some(placement)) = (blocks.get_mut(id), self.placement()) {
            let bit = node_bit(&placement, node);
            block.unverified &= !bit;
            match is_protected {
                Some(true) => block.holders |= bit,
                Some(false) => block.unverified |= bit,
                None => block.holders &= !bit,
            }
        }
    }

    /// Records that a block was compared with all reachable nodes.
    pub(super) fn record_compared(&self, id: &BlockId) {
        let mut blocks = self.pending.blocks.borrow_mut();
        if let Some(block) = blocks.get_mut(id).filter(|block| block.length == 0) {
            let local = self.local_block(id).unwrap_or(None);
            block.length = local.map_or(0, |local| local.length);
        }
    }

    /// Translates the holders of all blocks to the node numbers of a new placement.
    pub(super) fn renumber_holders(&self, old: &Placement, new: &Placement) {
        let bits: Vec<u64> = old
            .nodes
            .iter()
            .map(|node| node_bit(new, &node.name))
            .collect();
        let translate = |holders| {
            let holders = (0..)
                .zip(&bits)
                .filter(|(node, _)| contains(holders, *node));
            holders.fold(0, |all, (_, bit)| all | bit)
        };
        for block in self.pending.blocks.borrow_mut().values_mut() {
            block.holders = translate(block.holders);
            block.unverified = translate(block.unverified);
        }
        self.pending.summaries.borrow_mut().renumber(translate);
    }

    /// Calls `visit` with the partition, holders, unverified copies and total of each pending
    /// block, and of each group in a summary.
    pub(super) fn visit_pending(&self, mut visit: impl FnMut(u8, Option<NodeSet>, NodeSet, Total)) {
        for (id, block) in self.pending.blocks.borrow().iter() {
            let holders = block.known_holders();
            visit(id.partition(), holders, block.unverified, block.total());
        }
        for (partition, holders, total) in self.pending.summaries.borrow().groups() {
            // A summary still counts the blocks that were deleted since.
            let stored = self
                .shared
                .tallies
                .sum(partition)
                .map_or(u64::MAX, |(files, _)| files);
            if stored > 0 {
                visit(partition, holders, 0, total.limited_to(stored));
            }
        }
    }

    /// See [`protocol::block::BlockCall::Backlog`].
    pub(crate) fn backlog(&self) -> Result<StoreBacklog, BlockError> {
        let losses = self.shared.damage.borrow().total_found() + self.shared.missing_files.get();
        // On an empty disk the epochs begin again, and only the store's identity differs.
        let start = self.pending.first_epoch ^ self.shared.epochs.current().store;
        let mut backlog = StoreBacklog {
            generation: start.wrapping_add(losses),
            is_capped: self.shared.total_space()?.is_capped,
            ..StoreBacklog::default()
        };
        let Some(placement) = self.placement() else {
            backlog.unchecked_blocks = self.pending.count();
            return Ok(backlog);
        };
        backlog.unchecked_blocks = self.pending.is_loading.get().into();
        let others = OtherReplicas::new(&placement);
        let mut by_node = vec![OwedCopies::default(); placement.nodes.len()];
        let mut by_holders: BTreeMap<u64, Amount> = BTreeMap::new();
        let uptime = self.pending.start_time.elapsed();
        self.visit_pending(|partition, holders, unverified, total| {
            let missing = others.missing(partition, holders);
            if missing == 0 {
                return;
            }
            let fits = |holders: &NodeSet| {
                by_holders.len() < HOLDER_SETS_MAX || by_holders.contains_key(holders)
            };
            let Some(holders) = holders.filter(fits) else {
                backlog.unchecked_blocks = backlog.unchecked_blocks.saturating_add(total.blocks);
                return;
            };
            let amount = total.amount(uptime);
            by_holders.entry(holders).or_default().add(amount);
            for (node, pending) in (0..).zip(&mut by_node) {
                if contains(missing & !unverified, node) {
                    add_copy(pending, partition.into(), amount);
                }
            }
        });
        for (pending, node) in by_node.iter_mut().zip(&placement.nodes) {
            let accepted = self.transfer_queue(&node.name).last_accepted.get();
            let idle = accepted.map_or(uptime, |at: Instant| at.elapsed());
            pending.stalled_ms = milliseconds(idle).min(pending.amount.age_ms);
            pending.node.clone_from(&node.name);
        }
        backlog.by_node = by_node;
        backlog.by_holders = by_holders.into_iter().collect();
        Ok(backlog)
    }
}

/// A group of a summary counts as one block in its partition. Its total is an upper bound, which
/// could explain away blocks that the node is missing for another reason.
fn add_copy(pending: &mut OwedCopies, partition: usize, amount: Amount) {
    pending.amount.add(amount);
    pending.partitions.resize(PARTITIONS, 0);
    if let Some(count) = pending.partitions.get_mut(partition) {
        *count = count.saturating_add(1);
    }
}

/// The named node's bit in a holder mask; 0 if the node is not in the placement.
pub(super) fn node_bit(placement: &Placement, name: &str) -> NodeSet {
    let node = (0..u64::BITS)
        .zip(&placement.nodes)
        .find(|(_, node)| node.name == name);
    node.map_or(0, |(node, _)| 1 << node)
}

pub(super) fn node_set(nodes: impl IntoIterator<Item = u8>) -> NodeSet {
    let bits = nodes
        .into_iter()
        .filter_map(|node| 1_u64.checked_shl(node.into()));
    bits.fold(0, |all, bit| all | bit)
}

fn contains(nodes: NodeSet, node: u8) -> bool {
    nodes.checked_shr(node.into()).unwrap_or(0) & 1 == 1
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
